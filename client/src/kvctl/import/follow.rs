//! Follows a primary, and switches over.
//!
//! The position advances by whole transactions, so a new connection neither repeats nor omits a
//! write. As on a replica, only the primary's `DEL` expires a key: a command that extends its life
//! may be in transit. The cluster's expiries are held back until the switch-over.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::input::{Input, expect_end};
use super::load::Loader;
use super::rehearsal::Rehearsal;
use super::source::{Control, Endpoint, Position, Replica, is_disconnection};
use super::target::Target;
use super::translate::translate;
use super::{Cluster, Progress, Unusable};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The import fails if the source is unusable for this long.
const OUTAGE_MAX: Duration = Duration::from_secs(120);
/// The limit on full copies in a row that do not catch up. Each makes the source fork.
const COPIES_MAX: u32 = 3;
/// A switch-over begins below this lag, plus a hundredth of the time since it was requested.
const LAG_MAX: Duration = Duration::from_millis(200);
const LAG_INTERVAL: Duration = Duration::from_millis(100);
const EVICTION_INTERVAL: Duration = Duration::from_secs(5);
/// After this much of the pause, expiries that are not due within the horizon are released later.
const RELEASE_TIME: Duration = Duration::from_millis(300);
const RELEASE_HORIZON: Duration = Duration::from_secs(10);

/// These settings make a primary refuse writes. Every version knows them by their old names.
const FENCE: [[&str; 2]; 2] = [["min-slaves-max-lag", "10"], ["min-slaves-to-write", "1000000"]];
/// Ten years, for a source that forbids `CONFIG`.
const ENDLESS_PAUSE_MS: &str = "315360000000";

struct Follower<'a> {
    endpoint: &'a Endpoint<'a>,
    cluster: &'a Cluster,
    loader: &'a Loader<'a>,
    progress: &'a Progress,
    target: Target,
    position: Position,
    must_switch: Arc<AtomicBool>,
    /// When the source last worked; `None` before it has begun a snapshot.
    worked_at: Option<Instant>,
    has_written: bool,
    copies: u32,
    writes: u64,
    /// The commands that make the source accept writes again.
    undo: Vec<String>,
}

pub fn run(
    endpoint: &Endpoint,
    cluster: &Cluster,
    loader: &Loader,
    target: Target,
    switches: bool,
) -> Result<()> {
    let mut follower = Follower {
        endpoint,
        cluster,
        loader,
        progress: loader.progress,
        target,
        position: Position::default(),
        must_switch: listen_for_switch(switches)?,
        worked_at: None,
        has_written: false,
        copies: 0,
        writes: 0,
        undo: Vec::new(),
    };
    let error = match follower.follow_with_retries() {
        Ok(paused_at) => return follower.finish(paused_at),
        Err(error) => error,
    };
    if !follower.has_written {
        return Err(error.context(format!("cannot import from {}", endpoint.address)));
    }
    if let Err(error) = follower.target.release_all_expiries() {
        loader.progress.warn(format_args!("{error:#}"));
    }
    Err(error.context("not switched over (to start again, add --flush)"))
}

fn listen_for_switch(initially: bool) -> Result<Arc<AtomicBool>> {
    let flag = Arc::new(AtomicBool::new(initially));
    signal_hook::flag::register(signal_hook::consts::SIGUSR1, flag.clone())?;
    if !initially {
        let flag = flag.clone();
        std::thread::Builder::new().spawn(move || {
            let mut lines = std::io::stdin().lines().map_while(Result::ok);
            flag.fetch_or(lines.any(|line| line.trim() == "switch"), Relaxed);
        })?;
    }
    Ok(flag)
}

impl Follower<'_> {
    /// Returns when the source's writes stopped, once the cluster has them all.
    fn follow_with_retries(&mut self) -> Result<Instant> {
        let mut warned_for = None;
        loop {
            let error = match self.follow() {
                Ok(paused_at) => return Ok(paused_at),
                Err(error) => error,
            };
            self.reopen_source().with_context(|| format!("{error:#}"))?;
            self.progress.check()?;
            let is_recent = self.worked_at.is_some_and(|at| at.elapsed() < OUTAGE_MAX);
            ensure!(is_recent && is_disconnection(&error), error);
            if std::mem::replace(&mut warned_for, self.worked_at) != self.worked_at {
                self.progress.warn(format_args!("{error:#}; reconnecting"));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn follow(&mut self) -> Result<Instant> {
        let control = &mut Control::connect(self.endpoint)?;
        control.offset()?;
        if self.worked_at.is_none() {
            self.check_source(control)?;
        }
        let replica = &mut Replica::connect(self.endpoint, control, self.progress)?;
        if let Some(start) = replica.resume(&mut self.position)? {
            self.copy(replica, start)?;
        }
        self.catch_up(control, replica)?;
        self.copies = 0;
        let pid = std::process::id();
        self.progress.report(
            json!({ "event": "following", "offset": self.position.cursor.offset, "pid": pid }),
            format_args!("following; to switch over, type `switch` or run `kill -USR1 {pid}`"),
        );
        let (mut requested_at, mut checked_at) = (None, Instant::now());
        loop {
            if checked_at.elapsed() >= EVICTION_INTERVAL {
                self.target.check_nothing_evicted()?;
                checked_at = Instant::now();
            }
            let lag = self.catch_up(control, replica)?;
            if self.must_switch.load(Relaxed)
                && lag < LAG_MAX + requested_at.get_or_insert_with(Instant::now).elapsed() / 100
            {
                return self.switch_over(control, replica);
            }
            let (writes, lag_ms, measured_at) = (self.writes, lag.as_millis(), Instant::now());
            self.progress.show(format_args!("following: {writes} writes, {lag_ms} ms behind"))?;
            while measured_at.elapsed() < LAG_INTERVAL {
                self.apply_arrived(replica)?;
            }
        }
    }

    /// Fails before the copy if the switch-over would.
    fn check_source(&self, control: &mut Control) -> Result<()> {
        ensure!(
            !control.info("cluster")?.contains("cluster_enabled:1"),
            "it is one shard of a Redis Cluster; import each shard's RDB file with --merge"
        );
        ensure!(
            control.setting(FENCE[0][0])?.is_some()
                || control.try_call(&["CLIENT", "PAUSE", "0", "WRITE"])?.is_some(),
            "it allows neither CONFIG nor CLIENT PAUSE WRITE, so kvctl could not stop its writes"
        );
        Ok(())
    }

    fn copy(&mut self, replica: &mut Replica, start: Position) -> Result<()> {
        ensure!(
            self.position.id.is_empty() || self.position.id == start.id,
            "the source has restarted, and may have lost data that the cluster has"
        );
        self.copies += 1;
        ensure!(
            self.copies <= COPIES_MAX,
            "the source dropped {COPIES_MAX} copies in a row; raise its repl-backlog-size, and its \
             client-output-buffer-limit for replicas"
        );
        if self.has_written {
            self.progress.warn(format_args!("the source cannot resume; copying everything again"));
        }
        let started = Instant::now();
        let snapshot = Input::temporary(|out| replica.receive_snapshot(out));
        self.worked_at = Some(Instant::now());
        let snapshot = snapshot?;
        replica.keep_alive(|| self.replace_keys(&snapshot, started))?;
        (self.position, self.worked_at) = (start, Some(Instant::now()));
        Ok(())
    }

    fn replace_keys(&mut self, snapshot: &Input, started: Instant) -> Result<()> {
        let rehearsal = Rehearsal::new(self.cluster, &self.target)?;
        let verify = || {
            let (content, size) = &mut snapshot.read()?;
            let (_, bytes) = rehearsal.run(self.loader, content, *size)?;
            expect_end(content)?;
            rehearsal.memory.check(bytes)
        };
        let verified = verify().context("the source's snapshot");
        if self.has_written { verified } else { verified.context(Unusable) }?;
        self.has_written = true;
        self.target.begin(true)?;
        let totals = self.loader.import(snapshot, &mut self.target)?;
        self.loader.report(totals, started);
        Ok(())
    }

    /// Commits all writes that the source has now, and returns how long that took.
    fn catch_up(&mut self, control: &mut Control, replica: &mut Replica) -> Result<Duration> {
        let (started, goal) = (Instant::now(), control.offset()?);
        // A lost connection may have left commands in the batch.
        self.target.flush()?;
        while self.position.cursor.offset < goal {
            if started.elapsed() > LAG_MAX {
                let kib = (goal - self.position.cursor.offset) >> 10;
                self.progress.show(format_args!("catching up: {kib} KiB behind"))?;
            }
            self.apply_arrived(replica)?;
        }
        Ok(started.elapsed())
    }

    fn apply_arrived(&mut self, replica: &mut Replica) -> Result<()> {
        // After a diskless snapshot, the source sends nothing before an acknowledgement.
        replica.acknowledge(self.position.cursor.offset)?;
        let end = self.position.cursor.offset + replica.wait()?;
        while self.position.cursor.offset < end {
            self.take_transaction(replica)?;
        }
        self.target.flush()?;
        self.worked_at = Some(Instant::now());
        Ok(())
    }

    /// Adds one command, or all from `MULTI` to `EXEC`, to the batch.
    fn take_transaction(&mut self, replica: &mut Replica) -> Result<()> {
        let mut commands = Vec::new();
        for (database, command) in replica.read_transaction(&mut self.position.cursor)? {
            let translated = translate(self.loader, &command)?;
            commands.extend(translated.into_iter().map(|command| (database, command)));
        }
        self.writes += commands.len() as u64;
        if !self.target.push_together(commands)? {
            self.progress.warn(format_args!(
                "the write before offset {} exceeds request_bytes_max; applied it in parts",
                self.position.cursor.offset
            ));
        }
        Ok(())
    }

    /// Pauses first, which clients do not notice if this fails, and which ends if kvctl dies. The
    /// result does not depend on the pause: the last offset is read behind the fence.
    fn switch_over(&mut self, control: &mut Control, replica: &mut Replica) -> Result<Instant> {
        let (paused_at, pause_ms) = (Instant::now(), self.endpoint.timeout.as_millis().to_string());
        let pause = |ms| ["CLIENT", "PAUSE", ms, "WRITE"];
        let is_paused = self.change(control, &pause(&pause_ms), "CLIENT UNPAUSE".into())?;
        self.catch_up(control, replica)?;
        let is_fenced = self.fence(control)?;
        if !is_fenced {
            control.call(&pause(ENDLESS_PAUSE_MS)).context("cannot stop the source's writes")?;
        } else if !is_paused {
            // Older servers let a transaction pass that was queued before the fence.
            control.call(&["CLIENT", "KILL", "TYPE", "normal"])?;
        }
        self.catch_up(control, replica)?;
        self.target.check_nothing_evicted()?;
        if is_fenced && is_paused && control.try_call(&["CLIENT", "UNPAUSE"])?.is_some() {
            self.undo.remove(0);
        }
        Ok(paused_at)
    }

    /// Returns whether the source now refuses writes.
    fn fence(&mut self, control: &mut Control) -> Result<bool> {
        for [name, value] in FENCE {
            let Some(old) = control.setting(name)? else { return Ok(false) };
            let undo = format!("CONFIG SET {name} {old}");
            if old != value && !self.change(control, &["CONFIG", "SET", name, value], undo)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether the source accepts the command. Keeps `undo` also if the reply is lost.
    fn change(&mut self, control: &mut Control, command: &[&str], undo: String) -> Result<bool> {
        self.undo.push(undo);
        let is_accepted = control.try_call(command)?.is_some();
        self.undo.pop_if(|_| !is_accepted);
        Ok(is_accepted)
    }

    fn reopen_source(&mut self) -> Result<()> {
        while let Some(command) = self.undo.last() {
            Control::connect(self.endpoint)
                .and_then(|mut control| control.call(&Vec::from_iter(command.split(' '))))
                .with_context(|| {
                    format!("the source may refuse writes until `{}`", self.undo.join("; "))
                })?;
            self.undo.pop();
        }
        Ok(())
    }

    fn finish(&mut self, paused_at: Instant) -> Result<()> {
        const SWITCHED: &str = "the cluster has all writes, and the source accepts no more";
        let is_urgent = |due| due < RELEASE_HORIZON || paused_at.elapsed() < RELEASE_TIME;
        while self.target.release_expiries().context(SWITCHED)?.is_some_and(is_urgent) {}
        let (pause_ms, undo) = (paused_at.elapsed().as_millis() as u64, self.undo.join("; "));
        let until = if undo.is_empty() { undo } else { format!(" or receives `{undo}`") };
        self.progress.report(
            json!({
                "event": "switched", "pause_ms": pause_ms, "writes": self.writes,
                "offset": self.position.cursor.offset, "undo": self.undo,
            }),
            format_args!(
                "switched over with a pause of {pause_ms} ms: point the applications at the \
                 cluster\nthe source accepts no writes until it restarts{until}"
            ),
        );
        self.target.release_all_expiries().context(SWITCHED)?;
        self.progress.report(json!({ "event": "done" }), format_args!("done"));
        Ok(())
    }
}
