//! `kvserver recover`: its arguments, and its report of what was recovered and what may be lost.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use squall_api::partitions::{Partition, Scope};
use squall_kvserver::config::ConfigFile;
use squall_kvserver::recover::{
    BACKUP_NAME, Omissions, Place, Recovered, RecoveredGroup, Survivors, Target,
};

use crate::takeover::Takeover;

/// The end of the year 9999, after which RFC 3339 has no form.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

const AFTER_HELP: &str = "\
Use this command if the quorum (a majority of the nodes) is permanently lost, or if a log entry
crashes every node that applies it. If the nodes can be restarted, do that instead: it loses no
data. For a lost site, `kvctl site takeover` is simpler, and for a lost partition
`kvctl partition recover`. Both work while the surviving nodes run.

The command does not change the old data directory. The new cluster lacks any acknowledged writes
that the surviving node had not received, and may have writes whose clients got an error.

  1. Stop all old nodes, and keep them stopped: with a quorum, the old cluster would serve, too.
  2. If several nodes survive, choose the one with the highest term, then the highest entry:
       kvserver recover /var/lib/squall/node-1 --dry-run
  3. Write new.conf with the new cluster's nodes and a new cluster_id. Without one, step 4 proposes
     an id. The new nodes may have the old addresses.
     With two sites, skip this step, and pass the old configuration file in step 4. That writes
     cluster.recovered.conf for the later steps, in which the surviving site is active and the other
     site is the standby.
  4. Create the new node of this host; without --id, all nodes of new.conf:
       kvserver recover /var/lib/squall/node-1 -f new.conf --data-dir /srv/new --id 1
  5. Copy /srv/new/recovered.snap to each other host, and restore it there:
       kvctl -f new.conf restore recovered.snap --data-dir /srv/new --id 2
  6. Start the nodes: kvserver -f new.conf --data-dir /srv/new

If the cluster has partitions, each is recovered up to the end of its own log, and recovered.snap is
a directory. Log entry 7 of partition 3 is written 3:7. If no node has every partition, copy the
directories of the survivors to one host, and name all of them in steps 2 and 4. Each partition then
comes from the node that has its most up-to-date log:
  kvserver recover old/node-1 old/node-4 -f new.conf --data-dir /srv/new --id 1

To find an entry that exhausts memory or aborts, replay under the nodes' memory limit. The last line
of output names the entry. Then add --skip with its index to step 4:
  prlimit --data=8000000000 kvserver recover /var/lib/squall/node-1 --dry-run --list";

#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Recover {
    /// The data directory of a stopped node, such as squall-data/node-1.
    node_dir: PathBuf,
    /// The data directories of other surviving nodes. Each partition is recovered from the node
    /// that has its most up-to-date log.
    #[arg(value_name = "NODE_DIR")]
    other_dirs: Vec<PathBuf>,
    /// Create only this node of the new cluster; by default all nodes in the configuration file,
    /// except those at the standby site.
    #[arg(long)]
    id: Option<u64>,
    /// With two sites: where to write the new configuration file; by default beside the old one.
    #[arg(long, value_name = "FILE")]
    new_config: Option<PathBuf>,
    /// Replay the log and report the result, but write nothing. Needs no configuration.
    #[arg(long)]
    dry_run: bool,
    /// Print each entry's index and commands before it is applied.
    #[arg(long)]
    list: bool,
    /// Leave out this log entry, and retries of its requests. May be repeated. If clients share an
    /// entry, --list numbers their requests 7.1, 7.2, and each can be left out alone.
    #[arg(long, value_name = "INDEX", value_delimiter = ',', value_parser = place)]
    skip: Vec<Place>,
    /// Leave out this log entry and all later ones. May be repeated for other partitions.
    #[arg(long, value_name = "INDEX", value_delimiter = ',', value_parser = entry)]
    stop_before: Vec<Place>,
    /// Replay each partition's whole log, even if the result has only a part of a transaction.
    #[arg(long)]
    uneven: bool,
}

fn entry(text: &str) -> Result<Place, String> {
    match place(text) {
        Ok(entry @ Place { request: None, .. }) => Ok(entry),
        Ok(request) => Err(format!(
            "that is a request, and a replay stops only between entries; use --stop-before {} \
             to leave out its whole entry too, or --skip {text} to leave out only that request",
            Place { request: None, ..request }
        )),
        Err(_) => Err("give an entry from 2 on as --list prints it, such as 7".into()),
    }
}

/// Entry 1 creates the cluster.
fn place(text: &str) -> Result<Place, &'static str> {
    let place = text.parse().ok().filter(|place: &Place| place.index >= 2);
    place.ok_or("give an entry from 2 on as --list prints it, such as 7 or 7.2")
}

/// Prints a line at once. A closed output must not interrupt a recovery.
macro_rules! say {
    ($($text:tt)*) => { drop(writeln!(io::stdout(), $($text)*)) };
}

impl Recover {
    /// `file` and `data` are those of the new cluster, if the operator has named them.
    pub fn run(&self, file: Option<&Path>, data: Option<&Path>) -> anyhow::Result<()> {
        let thread = std::thread::Builder::new().stack_size(2 * squall_script::STACK_BYTES_MIN);
        std::thread::scope(|scope| {
            let result = thread.spawn_scoped(scope, || self.recover(file, data))?.join();
            result.map_err(|_| anyhow::anyhow!("the replay panicked; --list names the entry"))?
        })
    }

    fn recover(&self, file: Option<&Path>, data: Option<&Path>) -> anyhow::Result<()> {
        let survivors = Survivors::open(&self.node_dir, &self.other_dirs)?;
        if self.dry_run {
            self.replay(&survivors, None)?;
            say!("Nothing was written.");
            return Ok(());
        }
        let Some((file, data)) = file.zip(data) else {
            anyhow::bail!("name the new cluster's file with -f and its directory with --data-dir");
        };
        let old = ConfigFile::load(file)?;
        let identity = survivors.identity();
        let node = self.id.unwrap_or(identity.node_id);
        let mut strangers = survivors.strangers(&old);
        strangers.retain(|id| *id != node);
        let ids = Vec::from_iter(strangers.iter().map(u64::to_string)).join(" ");
        let old_id = u128::from_be_bytes(identity.cluster_id);
        let Some(takeover) = Takeover::plan(&old, node, old_id, strangers)? else {
            if !ids.is_empty() {
                say!(
                    "The file makes these nodes members, although the old cluster had removed or \
                     never added them: {ids}. Unless you will start them, delete their lines, and \
                     repeat the command with an empty directory."
                );
            }
            return self.create(&survivors, &old, file, data);
        };
        if !ids.is_empty() {
            say!("These nodes of the file are no members, and are left out: {ids}.");
        }
        let mut new = takeover.write(file, self.new_config.as_deref())?;
        self.create(&survivors, &ConfigFile::load(&new.path)?, &new.path, data)?;
        new.is_kept = true;
        say!("{} is new. It replaces the old file on every host.", new.path.display());
        Ok(())
    }

    /// Creates nodes of the cluster that `file`, which was read from `path`, describes.
    fn create(
        &self,
        survivors: &Survivors,
        file: &ConfigFile,
        path: &Path,
        data: &Path,
    ) -> anyhow::Result<()> {
        let config = &file.without_standby();
        let nodes = match self.id {
            Some(id) => vec![file.cluster.node(id)?.id],
            None => config.nodes.iter().map(|node| node.id).collect(),
        };
        let target = Target { file, nodes: &nodes, data };
        survivors.check(&target)?;
        squall_client::signals::remove_new_on_stop(target.dirs())?;
        let recovered = self.replay(survivors, Some(&target))?;
        recovered.install(&target)?;

        let backup = data.join(BACKUP_NAME);
        let path = path.display();
        let data = data.display();
        let ids: Vec<_> = nodes.iter().map(u64::to_string).collect();
        say!("Created node {} in {data}. The old directory is unchanged.", ids.join(" "));
        let others = config.nodes.iter().filter(|node| !nodes.contains(&node.id));
        for (nth, node) in others.enumerate() {
            if nth == 0 {
                say!("Copy {} and {path} to the other hosts, and run there:", backup.display());
            }
            let id = node.id;
            say!("  kvctl -f {path} restore {BACKUP_NAME} --data-dir {data} --id {id}");
        }
        say!("Keep the old nodes stopped, and start the new ones:");
        say!("  kvserver -f {path} --data-dir {data}");
        say!("If the old cluster had continuous backups, give the new one a new archive:");
        say!("  kvctl -f {path} backup run --to URL");
        if let Some(site) = &file.server.standby_site {
            say!("When site {site} returns, start its nodes with that file and no data, and run:");
            say!("  kvctl -f {path} site add {site}");
        }
        Ok(())
    }

    fn replay(&self, survivors: &Survivors, target: Option<&Target>) -> anyhow::Result<Recovered> {
        for error in &survivors.unusable {
            say!("Not used: {error}.");
        }
        for (group, identity, end) in survivors.ends() {
            let owner = match (group.is_root(), self.other_dirs.is_empty()) {
                (true, _) => identity.to_string(),
                (false, true) => format!("its group {group}"),
                (false, false) => format!("group {group} at node {}", identity.node_id),
            };
            say!("The log of {owner} ends in term {} at entry {}.", end.term, end.index);
        }
        let set = |places: &[Place]| places.iter().copied().collect();
        let omissions = Omissions {
            skip: set(&self.skip),
            from: set(&self.stop_before),
            is_uneven: self.uneven,
        };
        let mut announce = |place: Place, commands: &str| say!("entry {place}: {commands}");
        let state = survivors.replay(
            &omissions,
            if self.list { Some(&mut announce) } else { None },
            target,
        )?;
        if let [whole] = &state.groups[..] {
            self.report(whole);
            return Ok(state);
        }
        for group in &state.groups {
            let Partition { group: number, scope, .. } = group.partition();
            say!("\nGroup {number} has {scope}.");
            if !self.other_dirs.is_empty() {
                say!("It comes from node {}.", group.node);
            }
            self.report(group);
        }
        let keys: u64 = state.groups.iter().map(|group| group.keys).sum();
        say!("\nThe store has {keys} keys. Each partition has its own moment.");
        match &state.tear {
            Some(tear) => say!("With --uneven, {tear}."),
            None if self.uneven => {}
            None => say!("Each transaction is whole or absent; a log stops early where it must."),
        }
        let with_keys = state.groups.iter().filter(|it| it.partition().scope != Scope::NOTHING);
        let earliest_ms = with_keys.map(|group| group.committed_time_ms).min().unwrap_or(0);
        say!("In all, writes may be lost that were acknowledged after {}.", moment(earliest_ms));
        Ok(state)
    }

    fn report(&self, state: &RecoveredGroup) {
        let (Partition { group, scope, .. }, end, last) =
            (state.partition(), state.end, state.last.index);
        let entry = |index| Place { group, index, request: None };
        let time = format_time(state.time_ms);
        if scope != Scope::NOTHING {
            say!("Recovered {} keys as of entry {}, written at {time}.", state.keys, entry(last));
        }
        for damage in &state.damage {
            say!("Damage: {damage}.");
        }
        for (place, commands) in &state.skipped {
            say!("Left out: entry {place}: {commands}.");
        }
        if last < end.index {
            say!("Left out: entries {} to {}.", entry(last + 1), entry(end.index));
        }
        if scope == Scope::NOTHING {
            return;
        }
        let committed_time = moment(state.committed_time_ms);
        if self.skip.is_empty() {
            say!("Complete up to {committed_time}.");
        }
        let writer = if group.is_root() { "the old cluster" } else { "this partition" };
        say!("May be lost: every write that {writer} acknowledged after {committed_time}.");
        if state.committed < last {
            let (first, last) = (entry(state.committed + 1), entry(last));
            say!("Included, but perhaps never acknowledged: entries {first} to {last}.");
        }
    }
}

/// Names a time of the log, where 0 precedes the first write.
fn moment(unix_ms: u64) -> String {
    if unix_ms == 0 { "the cluster's start".into() } else { format_time(unix_ms).to_string() }
}

fn format_time(unix_ms: u64) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms.min(TIME_MS_MAX)))
}
