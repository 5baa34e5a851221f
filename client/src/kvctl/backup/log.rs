//! `kvctl backup log`: finds writes in an archive. It shows commands and keys, and no values.

use std::ffi::OsString;
use std::ops::ControlFlow::{Break, Continue};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use squall_archive::{ArchiveError, LogName, LogObject, Utc};
use squall_raft_core::types::EntryKind;

use super::location::Location;
use super::replayer::{LoggedCommand, Replayer};
use super::time;
use crate::kvctl::NOT_DONE;
use crate::kvctl::output::{
    Column, OutputFormat, Progress, Table, bytes_json, or_dash, plain, say,
};
use crate::kvctl::session::TargetOptions;

/// The commands that change keys without naming them.
const CHANGE_ALL_KEYS: [&str; 3] = ["flushall", "flushdb", "swapdb"];
/// An object's entries may be this much later than its time: those of a leader with a fast clock.
const SLACK_MS: u64 = 60_000;
const USERS_HINT: &str = "the log names users only while the cluster restricts one";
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
The options --db and --user select, too. A script appears with the keys that it declares, and
without the commands that it has called. The log also has writes that failed, and a client's
retries of one write: the first of those is the one that ran. Exit code 1: nothing matches.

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
    /// Only writes of keys that match, as for KEYS; also FLUSHALL, FLUSHDB and SWAPDB.
    #[arg(long = "match", value_name = "PATTERN")]
    key: Option<OsString>,
    /// Stop after this many.
    #[arg(long, value_name = "COUNT", default_value_t = u64::MAX, hide_default_value = true)]
    limit: u64,
    #[command(flatten)]
    location: Location,
}

struct Search<'a> {
    options: &'a Log,
    target: &'a TargetOptions,
    replayer: &'a dyn Replayer,
    format: OutputFormat,
    progress: Progress,
    /// The entries of lost objects, which are reported before the search.
    missing: Vec<RangeInclusive<u64>>,
    /// The last entry that was searched.
    reached: Option<u64>,
    found: u64,
}

impl Log {
    pub fn run(
        mut self,
        replayer: &dyn Replayer,
        target: &TargetOptions,
        format: OutputFormat,
    ) -> Result<ExitCode> {
        for name in &mut self.command {
            *name = name.trim().to_lowercase().replace(' ', "|");
            ensure!(replayer.has_command(name), "--command: there is no command {name}");
        }
        let (archive, catalog) = self.location.open()?;
        let mut names = archive.log_names(catalog.cluster_id().unwrap_or_default(), 0)?;
        let since_ms = self.since.unwrap_or(0).saturating_sub(SLACK_MS);
        names.drain(..names.iter().take_while(|name| name.until_ms < since_ms).count());
        let until_ms = self.until.unwrap_or(u64::MAX).saturating_add(SLACK_MS);
        names.truncate(
            names.iter().rposition(|name| name.until_ms <= until_ms).map_or(1, |at| at + 2),
        );

        let progress = Progress::new(format);
        let mut search = Search {
            options: &self,
            target,
            replayer,
            format,
            progress,
            missing: catalog.missing(),
            reached: None,
            found: 0,
        };
        let mut is_complete = true;
        let first = names.first().map_or(u64::MAX, |name| name.after);
        let last = names.last().map_or(0, |name| name.last);
        for entries in catalog.missing() {
            if *entries.end() >= first && *entries.start() <= last {
                search.progress.warn(format_args!("{}", ArchiveError::LogMissing(entries)));
                is_complete = false;
            }
        }
        let ended = archive.read_log(&names, |name, object| {
            match object.and_then(|object| search.scan(name, &object)) {
                Ok(()) => {}
                Err(error) if error.is_damage() => {
                    search.progress.warn(format_args!("{error}; it is not searched"));
                    (is_complete, search.reached) = (false, Some(name.last));
                }
                Err(error) => return Break(Err(error)),
            }
            if search.found < self.limit { Continue(()) } else { Break(Ok(())) }
        });
        ended.break_value().transpose()?;
        if search.found == 0 {
            let end = or_dash(catalog.newest_ms().map(Utc));
            search.progress.warn(format_args!("no write matches; the archive reaches {end}"));
            if target.user.is_some() {
                search.progress.warn(format_args!("{USERS_HINT}"));
            }
        }
        Ok(if search.found > 0 && is_complete { ExitCode::SUCCESS } else { NOT_DONE.into() })
    }
}

impl Search<'_> {
    fn scan(&mut self, name: &LogName, object: &LogObject) -> Result<(), ArchiveError> {
        let reached = self.reached.replace(name.last).unwrap_or(name.after);
        if reached < name.after && !self.missing.iter().any(|lost| lost.contains(&name.after)) {
            let first = reached + 1;
            self.progress.warn(format_args!("the archive lacks entries {first} to {}", name.after));
        }
        let _ = self.progress.show(format_args!("searching {}", Utc(name.until_ms)));
        let replayer = self.replayer;
        let new = object.entries.iter().filter(|entry| entry.index > reached);
        for entry in new.filter(|entry| entry.kind == EntryKind::Command) {
            let listed = replayer.commands(&entry.data, &mut |command| {
                let skew_ms = object.skew_ms.saturating_neg();
                let time_ms = command.log_time_ms.saturating_add_signed(skew_ms);
                if self.found < self.options.limit && self.matches(&command, time_ms) {
                    self.print(entry.index, time_ms, &command);
                    self.warn_of_earlier_writes(entry.index, &command);
                    self.found += 1;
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

    /// The first match is the usual point of a restore, which cannot split a request.
    fn warn_of_earlier_writes(&self, index: u64, command: &LoggedCommand) {
        if let (0, count @ 1..) = (self.found, command.earlier_writes) {
            let entry = entry_name(index, command);
            self.progress.warn(format_args!(
                "`restore --before {entry}` also omits the earlier writes of the same pipeline or \
                 transaction: {count}"
            ));
        }
    }

    fn print(&self, index: u64, time_ms: u64, command: &LoggedCommand) {
        let LoggedCommand { database, user, keys, .. } = *command;
        let entry = entry_name(index, command);
        let name = command.name.to_uppercase().replace('|', " ");
        self.progress.clear();
        if self.format == OutputFormat::Json {
            let line = json!({
                "entry": entry,
                "index": index,
                "time": Utc(time_ms).to_string(),
                "unix_ms": time_ms,
                "db": database,
                "user": user.map(bytes_json),
                "command": name,
                "keys": keys.iter().map(|key| bytes_json(key)).collect::<Value>(),
            });
            return say!("{line}");
        }
        if self.found == 0 {
            say!("{}", ROWS.header());
        }
        let mut text = name;
        for key in keys.iter().take(SHOWN_KEYS_MAX) {
            let cut = if key.len() > SHOWN_KEY_BYTES_MAX { "..." } else { "" };
            text += &format!(" {}{cut}", plain(&key[..key.len().min(SHOWN_KEY_BYTES_MAX)]));
        }
        if keys.len() > SHOWN_KEYS_MAX {
            text += &format!(" and {} more", keys.len() - SHOWN_KEYS_MAX);
        }
        say!("{}", ROWS.row([&entry, &Utc(time_ms), &database, &or_dash(user.map(plain)), &text]));
    }
}

/// Names a command's request as `restore --before` accepts it.
fn entry_name(index: u64, command: &LoggedCommand) -> String {
    command.request.map_or(index.to_string(), |request| format!("{index}.{request}"))
}
