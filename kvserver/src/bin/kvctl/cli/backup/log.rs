//! `kvctl backup log`: finds writes in an archive. It shows commands and keys, and no values.
//!
//! The logs of several groups are merged by time.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::num::NonZero;
use std::ops::ControlFlow::{Break, Continue};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use squall_api::partitions::GroupId;
use squall_archive::{Archive, ArchiveError, Catalog, Lineage, LogName, LogObject, Utc};
use squall_client::kvctl::replayer::{EntryName, LoggedCommand, Replayer};
use squall_raft_core::types::EntryKind;

use super::location::{ConfigResult, Location};
use super::time;
use crate::cli::NOT_DONE;
use crate::cli::output::{Column, OutputFormat, Progress, Table, bytes_json, or_dash, plain, say};
use crate::cli::session::TargetOptions;

/// The commands that change keys without naming them.
const CHANGE_ALL_KEYS: [&str; 3] = ["flushall", "flushdb", "swapdb"];
/// An object's entries may be this much later than its time: those of a leader with a fast clock.
const SLACK_MS: u64 = 60_000;
/// An entry that commits later than this after its time may be listed out of order.
const COMMIT_MS_MAX: u64 = 5000;
const USERS_HINT: &str = "the log names the user only if that user has a memory limit, is \
    restricted and runs a script, or uses CLIENT TRACKING";
const SHOWN_KEYS_MAX: usize = 3;
const SHOWN_KEY_BYTES_MAX: usize = 64;

const ROWS: Table<5> = Table([
    Column::left("entry", 12),
    Column::left("time", 24),
    Column::right("db", 2),
    Column::left("user", 10),
    Column::last("command"),
]);

const HELP: &str = "\
The options --db and --user also filter the writes. A script appears with the keys that it declares,
and without the commands that it has called. The log also has writes that failed, and a client's
retries of a write: only the first attempt was executed. Exit code 1: nothing matches.

Examples:
  kvctl backup log --from s3://bucket/shop --command flushall
  kvctl backup log --from s3://bucket/shop --match 'user:42*' --since '2 hours ago'";

#[derive(clap::Args)]
#[command(after_help = format!("{HELP}\n\n{}", time::HELP))]
pub struct Log {
    /// Only writes at this time or later.
    #[arg(long, value_name = "TIME", value_parser = time::parse_time)]
    since: Option<u64>,
    /// Only writes at this time or earlier.
    #[arg(long, value_name = "TIME", value_parser = time::parse_time)]
    until: Option<u64>,
    /// Only these commands, such as del,unlink or 'acl deluser'.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    command: Vec<String>,
    /// Only writes to keys that match this pattern, as in KEYS, plus FLUSHALL, FLUSHDB and SWAPDB.
    #[arg(long = "match", value_name = "PATTERN")]
    key: Option<OsString>,
    /// Stop after this many writes.
    #[arg(long, value_name = "COUNT", default_value_t = u64::MAX, hide_default_value = true)]
    limit: u64,
    #[command(flatten)]
    location: Location,
}

struct Search<'a> {
    options: &'a Log,
    target: &'a TargetOptions,
    replayer: &'a dyn Replayer,
    lineage: &'a Lineage,
    format: OutputFormat,
    table: Table<5>,
    progress: Progress,
    groups: BTreeMap<GroupId, Searched>,
    /// The matches that an object of another group may precede, in their order.
    waiting: BTreeMap<(u64, u64), Match>,
    /// The matches, and those of them that are printed.
    found: u64,
    shown: u64,
    is_complete: bool,
}

/// How far the search is in one group.
#[derive(Default)]
struct Searched {
    /// The entries of lost objects, which are reported before the search.
    missing: Vec<RangeInclusive<u64>>,
    /// The last entry that was searched.
    reached: Option<u64>,
    /// The latest time of a match. It orders the next one, whose own time may be earlier.
    latest_ms: u64,
}

struct Match {
    entry: EntryName,
    earlier_writes: u64,
    changes_all_keys: bool,
    line: String,
}

impl Log {
    pub fn run(
        mut self,
        replayer: &dyn Replayer,
        target: &TargetOptions,
        file: &ConfigResult,
        format: OutputFormat,
    ) -> Result<ExitCode> {
        for name in &mut self.command {
            *name = name.trim().to_lowercase().replace(' ', "|");
            ensure!(replayer.has_command(name), "--command: there is no command {name}");
        }
        let (archive, lineage) = self.location.open(file)?;
        let mut search = Search {
            options: &self,
            target,
            replayer,
            lineage: &lineage,
            format,
            table: table_for(&lineage),
            progress: Progress::new(format),
            groups: BTreeMap::new(),
            waiting: BTreeMap::new(),
            found: 0,
            shown: 0,
            is_complete: true,
        };
        let mut objects = Vec::new();
        for (group, catalog) in lineage.catalogs() {
            objects.extend(search.select_objects(&archive, group, catalog)?);
        }
        objects.sort_by_key(|(start_ms, _)| *start_ms);
        let (starts_ms, names): (Vec<_>, Vec<_>) = objects.into_iter().unzip();
        let mut next_starts_ms = starts_ms.into_iter().skip(1);
        let ended = archive.read_log(&names, |name, object| {
            match object.and_then(|object| search.scan(name, &object)) {
                Ok(()) => {}
                Err(error) if error.is_damage() => {
                    search.progress.warn(format_args!("{error}; it is not searched"));
                    search.is_complete = false;
                    search.groups.entry(name.group).or_default().reached = Some(name.last);
                }
                Err(error) => return Break(Err(error)),
            }
            let next_start_ms = next_starts_ms.next().filter(|_| lineage.is_split());
            search.print_until(next_start_ms.unwrap_or(u64::MAX));
            if search.shown < self.limit { Continue(()) } else { Break(Ok(())) }
        });
        ended.break_value().transpose()?;
        let end_ms = lineage.newest_ms();
        let end = or_dash(end_ms.map(Utc));
        if search.shown == 0 {
            search.progress.warn(format_args!("no write matches; the archive reaches {end}"));
            if target.user.is_some() {
                search.progress.warn(format_args!("{USERS_HINT}"));
            }
        } else if search.shown < self.limit && self.until.is_none_or(|ms| Some(ms) > end_ms) {
            // The write that the operator looks for may be only seconds old.
            search.progress.warn(format_args!(
                "the archive reaches {end}; repeat the command in a moment for all later writes"
            ));
        }
        Ok(if search.shown > 0 && search.is_complete { ExitCode::SUCCESS } else { NOT_DONE.into() })
    }
}

/// Makes room for the name of each group's last entry, with a request's number of three digits.
fn table_for(lineage: &Lineage) -> Table<5> {
    let request = NonZero::new(999);
    lineage.catalogs().fold(ROWS, |table, (group, catalog)| {
        table.fitting("entry", EntryName { group, index: catalog.last_index(), request })
    })
}

impl Search<'_> {
    /// Returns a group's objects within the times, each with a time that precedes its entries.
    fn select_objects(
        &mut self,
        archive: &Archive,
        group: GroupId,
        catalog: &Catalog,
    ) -> Result<Vec<(u64, LogName)>, ArchiveError> {
        let cluster_id = catalog.cluster_id().unwrap_or_default();
        let mut names = archive.of_group(group).log_names(cluster_id, 0)?;
        let since_ms = self.options.since.unwrap_or(0).saturating_sub(SLACK_MS);
        names.drain(..names.iter().take_while(|name| name.until_ms < since_ms).count());
        let until_ms = self.options.until.unwrap_or(u64::MAX).saturating_add(SLACK_MS);
        names.truncate(
            names.iter().rposition(|name| name.until_ms <= until_ms).map_or(1, |at| at + 2),
        );

        let missing = catalog.missing();
        let first = names.first().map_or(u64::MAX, |name| name.after);
        let last = names.last().map_or(0, |name| name.last);
        for entries in missing.iter().filter(|it| *it.end() >= first && *it.start() <= last) {
            let error = ArchiveError::LogMissing(entries.clone()).in_group(group);
            self.progress.warn(format_args!("{error}"));
            self.is_complete = false;
        }
        self.groups.insert(group, Searched { missing, ..Searched::default() });
        let mut reached_ms = 0_u64;
        let with_start = |name: LogName| {
            let start_ms = reached_ms.saturating_sub(COMMIT_MS_MAX);
            reached_ms = reached_ms.max(name.until_ms);
            (start_ms, name)
        };
        Ok(names.into_iter().map(with_start).collect())
    }

    fn scan(&mut self, name: &LogName, object: &LogObject) -> Result<(), ArchiveError> {
        let group = name.group;
        let searched = self.groups.entry(group).or_default();
        let reached = searched.reached.replace(name.last).unwrap_or(name.after);
        if reached < name.after && !searched.missing.iter().any(|lost| lost.contains(&name.after)) {
            let first = EntryName { group, index: reached + 1, request: None };
            let last = EntryName { index: name.after, ..first };
            self.progress.warn(format_args!("the archive lacks entries {first} to {last}"));
        }
        let _ = self.progress.show(format_args!("searching {}", Utc(name.until_ms)));
        // A partition refuses all that follows its seal, and its children run that.
        let end = self.lineage.seal_of(group).filter(|_| !group.is_root());
        let indexes = reached + 1..=end.map_or(u64::MAX, |seal| seal.index);
        let replayer = self.replayer;
        let new = object.entries.iter().filter(|entry| indexes.contains(&entry.index));
        for entry in new.filter(|entry| entry.kind == EntryKind::Command) {
            let listed = replayer.commands(&entry.data, &mut |command| {
                let skew_ms = object.skew_ms.saturating_neg();
                let time_ms = command.log_time_ms.saturating_add_signed(skew_ms);
                if self.matches(&command, time_ms) {
                    let entry = EntryName { group, index: entry.index, request: command.request };
                    self.add(entry, time_ms, &command);
                }
            });
            listed.map_err(|reason| ArchiveError::damaged(name, reason))?;
        }
        Ok(())
    }

    fn matches(&self, command: &LoggedCommand, time_ms: u64) -> bool {
        let Log { since, until, command: names, key, .. } = self.options;
        let parent = command.name.split('|').next();
        let has_key = |pattern: &OsString| {
            CHANGE_ALL_KEYS.contains(&command.name)
                || command
                    .keys
                    .iter()
                    .any(|key| squall_resp::glob::matches(pattern.as_bytes(), key))
        };
        let has_database =
            |db| db == command.database || ["flushall", "swapdb"].contains(&command.name);
        (since.unwrap_or(0)..=until.unwrap_or(u64::MAX)).contains(&time_ms)
            && (names.is_empty()
                || names.iter().any(|it| it == command.name || Some(&**it) == parent))
            && key.as_ref().is_none_or(has_key)
            && self.target.db.is_none_or(has_database)
            && self.target.user.as_ref().is_none_or(|user| Some(user.as_bytes()) == command.user)
    }

    fn add(&mut self, entry: EntryName, time_ms: u64, command: &LoggedCommand) {
        let line = self.describe(entry, time_ms, command);
        let changes_all_keys = CHANGE_ALL_KEYS.contains(&command.name);
        let found = Match { entry, earlier_writes: command.earlier_writes, changes_all_keys, line };
        let latest_ms = &mut self.groups.entry(entry.group).or_default().latest_ms;
        *latest_ms = time_ms.max(*latest_ms);
        self.waiting.insert((*latest_ms, self.found), found);
        self.found += 1;
    }

    fn print_until(&mut self, time_ms: u64) {
        while self.shown < self.options.limit
            && let Some(first) = self.waiting.first_entry().filter(|it| it.key().0 <= time_ms)
        {
            let found = first.remove();
            self.progress.clear();
            if self.shown == 0 && self.format != OutputFormat::Json {
                say!("{}", self.table.header());
            }
            say!("{}", found.line);
            if self.shown == 0 {
                self.warn_of_restore(&found);
            }
            self.shown += 1;
        }
    }

    /// The first match is the usual point of a restore, which cannot split a request.
    fn warn_of_restore(&self, first: &Match) {
        let Match { entry, earlier_writes, changes_all_keys, .. } = *first;
        if earlier_writes > 0 {
            self.progress.warn(format_args!(
                "`restore --before {entry}` also omits the earlier writes of the same pipeline or \
                 transaction: {earlier_writes}"
            ));
        }
        if changes_all_keys && !entry.group.is_root() {
            self.progress.warn(format_args!(
                "`undo` and `restore --before` of this entry apply to all partitions that the \
                 command has changed"
            ));
        }
    }

    fn describe(&self, entry: EntryName, time_ms: u64, command: &LoggedCommand) -> String {
        let LoggedCommand { database, user, keys, .. } = *command;
        let name = command.name.to_uppercase().replace('|', " ");
        if self.format == OutputFormat::Json {
            let mut line = json!({
                "entry": entry.to_string(),
                "index": entry.index,
                "time": Utc(time_ms).to_string(),
                "unix_ms": time_ms,
                "db": database,
                "user": user.map(bytes_json),
                "command": name,
                "keys": keys.iter().map(|key| bytes_json(key)).collect::<Value>(),
            });
            if self.lineage.is_split() {
                line["group"] = json!(entry.group);
            }
            return line.to_string();
        }
        let mut text = name;
        for key in keys.iter().take(SHOWN_KEYS_MAX) {
            let cut = if key.len() > SHOWN_KEY_BYTES_MAX { "..." } else { "" };
            text += &format!(" {}{cut}", plain(&key[..key.len().min(SHOWN_KEY_BYTES_MAX)]));
        }
        if keys.len() > SHOWN_KEYS_MAX {
            text += &format!(" and {} more", keys.len() - SHOWN_KEYS_MAX);
        }
        self.table.row([&entry, &Utc(time_ms), &database, &or_dash(user.map(plain)), &text])
    }
}
