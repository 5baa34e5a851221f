//! Keeps a target current, and switches over.
//!
//! Each round takes the target from one view of the cluster to the next. A round that breaks off
//! leaves keys in doubt, and all of them have changed since the last complete round. So a new
//! connection, to any node, replaces the keys that the change feed names since then.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use serde_json::json;
use squall_client::Reply;

use super::fence::{Fence, UNDO};
use super::node::{Node, View};
use super::target::{Target, check_fit};
use super::{OUTAGE_MAX, RETRY_PAUSE, Setback, Unfit, choice, types, verify};
use crate::cli::Cluster;
use crate::cli::cluster::RoundRobin;
use crate::cli::output::{Progress, mib};
use crate::cli::remote::Remote;
use crate::cli::replies::{Info, text};
use crate::cli::switch::{SwitchOver, SwitchRequest};

/// The time between two rounds. After each view, the node copies the buckets that are written.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// A switch-over begins after a round below this time.
const LAG_MAX: Duration = Duration::from_millis(200);
/// The limit on the rounds that precede a switch-over, for a load that keeps them long.
const APPROACH_ROUNDS_MAX: u32 = 8;
/// How often the target is checked for evictions.
const EVICTION_INTERVAL: Duration = Duration::from_secs(5);
/// The settings that change what applications see, with their defaults.
const SETTINGS: [(&str, &str); 3] =
    [("maxmemory", "0"), ("maxmemory-policy", "noeviction"), ("notify-keyspace-events", "")];

pub struct Options {
    pub when: SwitchOver,
    /// Whether the target's own keys and functions may be deleted.
    pub may_flush: bool,
    pub verifies: bool,
    pub is_dry_run: bool,
}

/// What the export knows of the target, once it has written to it.
struct Replica {
    /// Changes when the target restarts.
    run_id: Option<String>,
    /// The target's count when the copy began.
    evicted_keys: u64,
    /// Of the latest connection.
    client_id: Option<i64>,
    /// Of the last complete round; `None` during the first.
    position: Option<String>,
}

/// The connections of one attempt.
struct Link {
    node: Node,
    target: Target,
    /// The reply of `FUNCTION DUMP` whose libraries the target has.
    functions: Option<Bytes>,
}

/// The state that outlasts the connections.
struct Follower<'a> {
    cluster: &'a Cluster,
    remote: &'a Remote,
    options: Options,
    progress: &'a Progress,
    switch: SwitchRequest,
    nodes: RoundRobin,
    /// The connections that were begun.
    attempts: usize,
    copy: Option<Replica>,
    /// The first failure since the last complete round.
    failing_since: Option<Instant>,
    /// The commands that were sent after copies.
    writes: u64,
    /// Is open whenever a connection begins.
    fence: Fence,
}

pub fn run(
    cluster: &Cluster,
    remote: &Remote,
    options: Options,
    progress: &Progress,
) -> Result<()> {
    let mut follower = Follower {
        cluster,
        remote,
        switch: SwitchRequest::listen(options.when)?,
        options,
        progress,
        nodes: RoundRobin::default(),
        attempts: 0,
        copy: None,
        failing_since: None,
        writes: 0,
        fence: Fence::default(),
    };
    match follower.follow_with_retries() {
        // The text hides the type `Unfit`, which means that nothing was written.
        Err(error) if follower.copy.is_some() => {
            anyhow::bail!("not switched over (to start again, add --flush): {error:#}")
        }
        result => result,
    }
}

impl Follower<'_> {
    fn follow_with_retries(&mut self) -> Result<()> {
        loop {
            let Err(error) = self.follow() else { return Ok(()) };
            self.fence.reopen(self.cluster, &mut self.nodes).context(format!("{error:#}"))?;
            self.progress.check_interrupted()?;
            let (Some(copy), Some(setback)) = (&mut self.copy, error.downcast_ref()) else {
                return Err(error);
            };
            if let Setback::Compacted(_) = setback {
                copy.position = None;
                self.progress.warn(format_args!("{error:#}"));
            } else if self.failing_since.is_none() {
                self.progress.warn(format_args!("{error:#}; reconnecting"));
            }
            if self.failing_since.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_MAX {
                return Err(error);
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Connects, and follows up to the end of the switch-over or an error.
    fn follow(&mut self) -> Result<()> {
        let node = choice::connect(self.cluster, &mut self.nodes, self.attempts)?;
        self.attempts += 1;
        let target = Target::connect(self.remote, self.cluster.timeout)?;
        let link = &mut Link { node, target, functions: None };
        if self.options.is_dry_run {
            return self.rehearse(link);
        }
        let view = match self.claim_target(link)? {
            Some(position) => self.round(link, &["RESUME", &position])?,
            None => self.copy_all(link)?,
        };
        self.progress.report(
            json!({ "event": "following", "revision": view.revision, "pid": std::process::id() }),
            format_args!("{}", SwitchRequest::invitation()),
        );
        self.follow_until_switch(link)?;
        self.switch_over(link)
    }

    /// Checks the target. Returns the position from which to resume, or makes the target empty.
    fn claim_target(&mut self, Link { node, target, .. }: &mut Link) -> Result<Option<String>> {
        // A read comes first: the `INFO` of a Squall node that lags may show no keys.
        let libraries = target.libraries()?.len();
        let info = target.info()?;
        let cluster_info = node.info()?;
        check_fit(&info, &cluster_info)?;
        let run_id = info.field("run_id").map(str::to_owned);
        let client_id = target.client_id()?;
        let keys: u64 = info.keys_by_database().map(|(_, keys)| keys).sum();
        if let Some(copy) = self.copy.as_mut().filter(|copy| copy.run_id == run_id) {
            // Commands of the broken connection may still be on their way.
            if let Some(old) = std::mem::replace(&mut copy.client_id, client_id) {
                target.try_call(command!["CLIENT", "KILL", "ID", old.to_string()])?;
            }
            if copy.position.is_some() {
                return Ok(copy.position.clone());
            }
        } else {
            self.check_may_empty(node, keys, libraries)?;
            types::check(node, target, self.progress)?;
            Fence::check_possible(node)?;
            self.warn_about_memory(&info, &cluster_info);
            self.warn_about_what_stays(node)?;
        }
        let evicted_keys = info.number("evicted_keys").unwrap_or(0);
        let has_written = self.copy.is_some();
        self.copy = Some(Replica { run_id, evicted_keys, client_id, position: None });
        if keys > 0 || has_written {
            target.execute(&[command!["FLUSHALL", "ASYNC"]])?;
        }
        Ok(None)
    }

    fn check_may_empty(&self, node: &mut Node, keys: u64, libraries: usize) -> Result<()> {
        if (keys, libraries) == (0, 0) {
            return Ok(());
        }
        ensure!(
            self.copy.is_some() || !Fence::is_closed(node)?,
            Unfit(format!(
                "the cluster is read-only, as after a switch-over, so the target's {keys} keys may \
                 be the live ones. To delete them and start again, first send the cluster `{UNDO}`"
            ))
        );
        let restarted = if self.copy.is_some() { "has restarted, and " } else { "" };
        ensure!(
            self.options.may_flush,
            Unfit(format!(
                "the target {restarted}has {keys} keys and {libraries} function libraries; add \
                 --flush to delete them"
            ))
        );
        Ok(())
    }

    fn rehearse(&self, Link { node, target, .. }: &mut Link) -> Result<()> {
        let (libraries, info, cluster_info) =
            (target.libraries()?.len(), target.info()?, node.info()?);
        check_fit(&info, &cluster_info)?;
        let keys: u64 = info.keys_by_database().map(|(_, keys)| keys).sum();
        self.check_may_empty(node, keys, libraries)?;
        types::check(node, target, self.progress)?;
        self.warn_about_memory(&info, &cluster_info);
        self.warn_about_what_stays(node)?;
        self.progress.report(
            json!({ "event": "dry_run", "deleted_keys": keys, "deleted_functions": libraries }),
            format_args!(
                "the export would delete {keys} keys and {libraries} function libraries at the \
                 target, and copy all of the cluster's; nothing was written"
            ),
        );
        Ok(())
    }

    /// The two servers count differently, so only a refused write or an eviction is a failure.
    fn warn_about_memory(&self, target: &Info, cluster: &Info) {
        if let (Some(limit @ 1..), Some(used)) =
            (target.number("maxmemory"), cluster.number("used_memory"))
            && used > limit
        {
            let (limit, used) = (mib(limit), mib(used));
            self.progress.warn(format_args!(
                "the cluster uses {used} MiB, and the target's maxmemory is {limit} MiB"
            ));
        }
    }

    fn warn_about_what_stays(&self, node: &mut Node) -> Result<()> {
        let mut stays = Vec::new();
        if let Reply::Array(users) = node.call(&["ACL", "USERS"])? {
            let users = users.iter().filter_map(text).filter(|name| name != "default");
            stays.extend(users.map(|name| format!("user {}", name.escape_debug())));
        }
        for (name, default) in SETTINGS {
            if let Some(value) = node.setting(name)?.filter(|value| value != default) {
                stays.push(format!("{name} {value}"));
            }
        }
        if !stays.is_empty() {
            let stays = stays.join(", ");
            self.progress.warn(format_args!("users and settings are not migrated: {stays}"));
        }
        Ok(())
    }

    fn copy_all(&mut self, link: &mut Link) -> Result<View> {
        let (started, writes) = (Instant::now(), self.writes);
        let view = self.round(link, &["CHANGES"]);
        self.writes = writes;
        let view = view?;
        self.check_nothing_evicted(link)?;
        let keys: u64 = view.keys.iter().sum();
        let functions = link.target.libraries()?.len();
        let seconds = started.elapsed().as_secs_f64();
        self.progress.report(
            json!({
                "event": "exported", "keys": keys, "functions": functions, "seconds": seconds,
            }),
            format_args!(
                "exported {keys} keys and {functions} function libraries in {seconds:.1} s"
            ),
        );
        Ok(view)
    }

    /// Brings the target to a new view, with every write that was acknowledged before.
    fn round(&mut self, link: &mut Link, request: &[&str]) -> Result<View> {
        let started = Instant::now();
        let mut bytes = 0;
        let view = link.node.export(request, |command| {
            bytes += command.iter().map(Bytes::len).sum::<usize>();
            self.writes += u64::from(command[0] != "SELECT");
            if started.elapsed() > LAG_MAX {
                self.progress.show(format_args!("copying: {} MiB", bytes >> 20))?;
            }
            link.target.push(command)
        })?;
        link.target.flush()?;
        if link.functions.as_ref() != Some(&view.functions) {
            link.target.set_libraries(&view.functions)?;
            link.functions = Some(view.functions.clone());
        }
        if let Some(copy) = &mut self.copy {
            copy.position = Some(view.position.clone());
        }
        self.failing_since = None;
        Ok(view)
    }

    fn follow_until_switch(&mut self, link: &mut Link) -> Result<()> {
        let mut evictions_checked_at = Instant::now();
        let mut viewed_at = Instant::now();
        while !self.switch.is_made() {
            let started = Instant::now();
            self.round(link, &["CHANGES"])?;
            let lag_ms = std::mem::replace(&mut viewed_at, started).elapsed().as_millis();
            let writes = self.writes;
            self.progress.show(format_args!("following: {writes} writes, {lag_ms} ms behind"))?;
            if evictions_checked_at.elapsed() >= EVICTION_INTERVAL {
                self.check_nothing_evicted(link)?;
                evictions_checked_at = Instant::now();
            }
            self.switch.wait(ROUND_PAUSE, self.progress)?;
        }
        Ok(())
    }

    /// Runs a round, and compares what it and the rounds before it have changed.
    fn verified_round(&mut self, link: &mut Link) -> Result<View> {
        let view = self.round(link, &["CHANGES"])?;
        self.check_nothing_evicted(link)?;
        if self.options.verifies {
            verify::compare(&mut link.node, &mut link.target, self.progress)?;
        }
        self.progress.check_interrupted()?;
        Ok(view)
    }

    fn switch_over(&mut self, link: &mut Link) -> Result<()> {
        // The first round compares all keys, while the cluster still takes writes. Each further
        // one has only what changed during the one before.
        for _ in 0..APPROACH_ROUNDS_MAX {
            let started = Instant::now();
            self.verified_round(link)?;
            if started.elapsed() < LAG_MAX {
                break;
            }
        }
        let paused_at = Instant::now();
        self.fence.close(self.cluster, &mut link.node)?;
        let view = self.verified_round(link)?;
        Fence::end_pause(&mut link.node);
        let pause_ms = paused_at.elapsed().as_millis() as u64;

        if self.options.verifies {
            let keys: u64 = view.keys.iter().sum();
            self.progress.report(
                json!({ "event": "verified", "keys": keys }),
                format_args!("verified: both sides have the same {keys} keys"),
            );
        }
        self.progress.report(
            json!({
                "event": "switched", "pause_ms": pause_ms, "writes": self.writes,
                "revision": view.revision, "undo": [UNDO],
            }),
            format_args!(
                "switched over with a pause of {pause_ms} ms: point the applications at the \
                 target\nthe cluster accepts no writes until it receives `{UNDO}`"
            ),
        );
        self.progress.report(json!({ "event": "done" }), format_args!("done"));
        Ok(())
    }

    fn check_nothing_evicted(&self, link: &mut Link) -> Result<()> {
        let before = self.copy.as_ref().map_or(0, |copy| copy.evicted_keys);
        let evicted =
            link.target.info()?.number("evicted_keys").unwrap_or(0).saturating_sub(before);
        ensure!(evicted == 0, "the target has evicted {evicted} keys; raise its maxmemory");
        Ok(())
    }
}
