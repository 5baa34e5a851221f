//! `kvctl backup undo`: brings a running cluster to the state that it would have without an entry.
//!
//! `omissions.rs` finds the requests. The server's fork replays each group's log with and without
//! them, which `feed.rs` reads from the archive and then from the cluster. `repairs.rs` writes the
//! keys that differ. A repair fails if a client has changed its key, and the fork then has that
//! write too, so none is lost.

mod feed;
mod omissions;
mod repairs;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use squall_client::kvctl::replayer::{Doubts, EntryName, Fork, Job, Key, Replayer};
use squall_resp::glob;

use self::feed::Feed;
use self::repairs::{Repairer, Totals};
use super::bring_back::TEMPORARY_PREFIX;
use super::location::{ConfigResult, Location};
use super::{on_large_stack, show_step};
use crate::cli::admin::staging::StagingDir;
use crate::cli::output::{Progress, bytes_json, plain};
use crate::cli::session::TargetOptions;
use crate::cli::words::excerpt;
use crate::cli::{Cluster, FAILED, NOT_DONE};

const HELP: &str = "\
The command replays the archive without ENTRY, up to this moment, and repairs each key that would be
different. So a counter has the increments from before and after a FLUSHALL, and a queue has the old
jobs and the new ones. The cluster keeps serving, and no write that arrives meanwhile is lost. For a
key that changes all the time, writes at the Redis port pause for a moment. It is safe to interrupt
the command, and to repeat it.

  kvctl backup log --command flushall
  kvctl backup undo 4711 --dry-run
  kvctl backup undo 4711

With partitions, name any one entry of a FLUSHALL or FLUSHDB; the command finds the others. --db and
--match limit the keys. kvctl needs memory for twice the keys of one partition.

An undo cannot know what the applications have decided from the data that they saw. A value that
they have since set or deleted stays so, and an id that a counter has handed out twice stays used
twice. The command lists the first writes whose replies would have differed. It changes only keys:
no users, settings or functions.

Exit codes: 0 done; 1 no key differs, or the archive is damaged; 2 failed or interrupted.";

#[derive(clap::Args)]
#[command(after_help = HELP)]
pub struct Undo {
    /// The writes to undo, as `kvctl backup log` shows them: 4711, 4711.2 or 5:4711.
    #[arg(value_name = "ENTRY", value_parser = EntryName::parse, required = true)]
    entries: Vec<EntryName>,
    /// Of a pipeline or transaction, undo only these commands. By default only its FLUSHALL or
    /// FLUSHDB if it has one, and otherwise all its writes.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    command: Vec<String>,
    /// Do not search the other partitions for the entries of a flush.
    #[arg(long)]
    only: bool,
    /// Continue even if another undo has repaired keys since ENTRY.
    #[arg(long)]
    force: bool,
    /// Repair only the keys that match this pattern, as in KEYS. May be repeated.
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// Show what would happen, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print each key with its outcome: added, changed or deleted.
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    location: Location,
}

impl Undo {
    pub fn run(
        self,
        cluster: &Cluster,
        replayer: &dyn Replayer,
        target: &TargetOptions,
        file: &ConfigResult,
    ) -> Result<ExitCode> {
        ensure!(target.user.is_none(), "this subcommand takes no --user");
        let staging = StagingDir::temporary_for("some keys may be repaired; repeat the command")?;
        let line = &Progress::new(cluster.format);
        let (archive, mut lineage) = self.location.open(file)?;
        let mut repairer = Repairer::new(cluster, line, self.list)?;
        let views = cluster.admin().overview()?.partitions;
        let partitions = Vec::from_iter(views.iter().map(|view| view.partition));
        let omissions =
            omissions::find(&self, &partitions, &archive, &mut lineage, replayer, line)?;
        let matches = |key: &Key| {
            let matches = |pattern: &OsString| glob::matches(pattern.as_bytes(), &key.name);
            target.db.is_none_or(|database| database == u64::from(key.database))
                && (self.patterns.is_empty() || self.patterns.iter().any(matches))
                && !key.name.starts_with(TEMPORARY_PREFIX.as_bytes())
        };
        let (mut doubts, mut copied_keys) = (Doubts::default(), Vec::new());
        for start in omissions::starts(&omissions, &lineage) {
            let (dir, format) = (staging.dir(), cluster.format);
            let mut forks = vec![on_large_stack(cluster.server, |replayer| {
                let line = Progress::new(format);
                let progress = &|step| show_step(&line, step);
                let job = Job { archive: &archive, catalog: lineage.root(), dir, progress };
                Ok(replayer.fork(job, &lineage, start, &omissions)?)
            })?];
            while let Some(mut fork) = forks.pop() {
                let mut feed = Feed::new(cluster, &archive, &lineage, fork.group(), line);
                let result = self.undo_in(&mut *fork, &mut feed, &mut repairer, &matches);
                result.context("the undo is not complete")?;
                add(&mut doubts, fork.take_doubts());
                copied_keys.extend(fork.take_copied_keys());
                forks.extend(fork.take_children()?);
            }
        }
        let code = self.report(line, &repairer.totals, &doubts);
        for Key { database, name } in &copied_keys {
            line.warn(format_args!(
                "{} of database {database} was copied or renamed",
                excerpt(name)
            ));
        }
        ensure!(
            copied_keys.is_empty(),
            "the undo does not repair what later writes have made of these keys in other \
             partitions; name those writes too, or get the old values with `kvctl restore`"
        );
        Ok(code)
    }

    /// Returns once the histories are equal, or the group has split.
    fn undo_in(
        &self,
        fork: &mut dyn Fork,
        feed: &mut Feed,
        repairer: &mut Repairer,
        matches: &dyn Fn(&Key) -> bool,
    ) -> Result<()> {
        feed.read_archive(fork)?;
        feed.catch_up(fork)?;
        if let Some(entry) = fork.other_undo().filter(|_| !self.force) {
            bail!("entry {entry} was undone since, which this undo would not replay; name it too");
        }
        while !fork.has_split() {
            let pause = repairer.pause_if_outpaced()?;
            if pause.is_some() {
                feed.catch_up(fork)?;
            }
            let repairs = match fork.has_split() {
                true => break,
                false => fork.next_repairs(&|key| matches(key) && !repairer.has_given_up(key))?,
            };
            if repairs.is_empty() {
                break;
            }
            if self.dry_run {
                repairs.iter().for_each(|repair| repairer.count(repair));
                continue;
            }
            repairer.write(&repairs, fork.omitted())?;
            drop(pause);
            feed.catch_up(fork)?;
        }
        Ok(())
    }

    fn report(&self, line: &Progress, totals: &Totals, doubts: &Doubts) -> ExitCode {
        let Totals { added, changed, deleted, given_up } = totals;
        let Doubts { other_replies, examples, later_flush } = doubts;
        let count = added + changed + deleted;
        let verb = if self.dry_run { "would repair" } else { "repaired" };
        let mut text =
            format!("{verb} {count} keys: {added} added, {changed} changed, {deleted} deleted");
        if *other_replies > 0 {
            text += &format!(
                "\n{other_replies} later writes would have got another reply.\nThe undo cannot \
                 know what the applications have made of theirs, or of their reads. The first are:"
            );
        }
        let mut listed = Vec::new();
        for doubt in examples {
            let (entry, command) = (doubt.entry.to_string(), doubt.command.to_uppercase());
            text += &format!("\n  {entry} {command} {}", plain(&doubt.key));
            let key = bytes_json(&doubt.key);
            listed.push(json!({ "entry": entry, "command": command, "key": key }));
        }
        let json = json!({
            "dry_run": self.dry_run,
            "added": added,
            "changed": changed,
            "deleted": deleted,
            "too_busy": Vec::from_iter(given_up.iter().map(|key| bytes_json(&key.name))),
            "other_replies": other_replies,
            "examples": listed,
        });
        line.report(json, format_args!("{text}"));
        if let Some(entry) = later_flush {
            line.warn(format_args!(
                "the later entry {entry} is a flush too; name it instead, or both to undo both"
            ));
        }
        if let Some(key) = given_up.first() {
            line.warn(format_args!(
                "{} keys change too often for a repair, such as {}; stop their writers for a \
                 moment, and repeat the command",
                given_up.len(),
                excerpt(&key.name)
            ));
            return FAILED.into();
        }
        if count > 0 { ExitCode::SUCCESS } else { NOT_DONE.into() }
    }
}

fn add(all: &mut Doubts, more: Doubts) {
    const EXAMPLES_MAX: usize = 5;
    all.other_replies += more.other_replies;
    all.examples.extend(more.examples);
    all.examples.truncate(EXAMPLES_MAX);
    all.later_flush = all.later_flush.or(more.later_flush);
}
