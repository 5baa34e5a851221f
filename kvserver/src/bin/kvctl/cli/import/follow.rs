//! Follows a primary, and switches over.
//!
//! The position advances by whole transactions, so a new connection neither repeats nor omits a
//! write. As on a replica, only the primary's `DEL` expires a key: a command that extends its life
//! may be in transit. The cluster's expiries are held back until the switch-over.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use super::input::Input;
use super::load::Loader;
use super::modules::OtherDialect;
use super::rehearsal::Rehearsal;
use super::source::{
    Control, Endpoint, Fence, NoReplicas, Position, Replica, Resync, is_disconnection,
};
use super::target::{Delivery, ExistingKeys, Target};
use super::translate::translate;
use super::{Cluster, DatabaseCommand, Progress, Unusable};
use crate::cli::switch::SwitchRequest;

pub const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The import fails if the source is unusable for this long.
pub const OUTAGE_MAX: Duration = Duration::from_secs(120);
/// The limit on full copies in a row that do not catch up. Each makes the source fork.
const COPIES_MAX: u32 = 3;
/// A switch-over begins below this lag, plus a hundredth of the time since it was requested.
const LAG_MAX: Duration = Duration::from_millis(200);
/// How often the lag is measured.
const LAG_INTERVAL: Duration = Duration::from_millis(100);
/// How often the cluster is checked for evictions.
const EVICTION_INTERVAL: Duration = Duration::from_secs(5);
/// After this much of the pause, expiries that are not due within the horizon are released later.
const RELEASE_TIME: Duration = Duration::from_millis(300);
const RELEASE_HORIZON: Duration = Duration::from_secs(10);

/// The state that outlasts a connection to the source.
struct Follower<'a> {
    endpoint: &'a Endpoint,
    cluster: &'a Cluster,
    loader: &'a Loader<'a>,
    progress: &'a Progress,
    target: &'a mut Target,
    /// Every write before it is in the cluster, or in the target's batch.
    position: Position,
    switch: &'a SwitchRequest,
    /// When the source last worked; `None` before it has begun a snapshot.
    worked_at: Option<Instant>,
    /// Whether the import has changed the cluster.
    has_written: bool,
    /// The full copies since the cluster last caught up.
    copies: u32,
    /// The commands that were applied after copies.
    writes: u64,
    /// Is open whenever a connection begins.
    fence: Fence,
}

pub fn run(
    endpoint: &Endpoint,
    cluster: &Cluster,
    loader: &Loader,
    target: &mut Target,
    switch: &SwitchRequest,
) -> Result<()> {
    let mut follower = Follower {
        endpoint,
        cluster,
        loader,
        progress: loader.progress,
        target,
        position: Position::default(),
        switch,
        worked_at: None,
        has_written: false,
        copies: 0,
        writes: 0,
        fence: Fence::default(),
    };
    let error = match follower.follow_with_retries() {
        Ok(paused_at) => return follower.finish(paused_at),
        Err(error) => error,
    };
    if !follower.has_written {
        return Err(error.context(format!("cannot import from {}", endpoint.remote.url)));
    }
    if let Err(error) = follower.target.release_all_expiries() {
        loader.progress.warn(format_args!("{error:#}"));
    }
    if let Some(reason) = error.downcast_ref::<OtherDialect>() {
        bail!(NoReplicas(reason.to_string()));
    }
    // The text hides the type `NoReplicas`, which would start another import.
    bail!("not switched over (to start again, add --flush): {error:#}")
}

/// Fails before the copy if the switch-over would.
fn check_source(control: &mut Control) -> Result<()> {
    control.offset()?;
    ensure!(
        Fence::is_possible(control)?,
        NoReplicas("the source gives a replica no way to stop its writes".into())
    );
    Ok(())
}

impl Follower<'_> {
    /// Returns when the source's writes stopped, once the cluster has them all.
    fn follow_with_retries(&mut self) -> Result<Instant> {
        // An outage is known by its start, and gets one warning.
        let mut reported_outage = None;
        loop {
            let error = match self.follow() {
                Ok(paused_at) => return Ok(paused_at),
                Err(error) => error,
            };
            self.fence.reopen(self.endpoint).with_context(|| format!("{error:#}"))?;
            self.progress.check_interrupted()?;
            let has_worked_recently = self.worked_at.is_some_and(|at| at.elapsed() < OUTAGE_MAX);
            if !has_worked_recently || !is_disconnection(&error) {
                return Err(error);
            }
            if reported_outage != self.worked_at {
                reported_outage = self.worked_at;
                self.progress.warn(format_args!("{error:#}; reconnecting"));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Connects, and follows up to the switch-over or an error.
    fn follow(&mut self) -> Result<Instant> {
        let control = &mut Control::connect(self.endpoint)?;
        control.check_is_primary()?;
        if self.worked_at.is_none() {
            check_source(control)?;
        }
        self.loader.dialect.read_settings(control)?;
        let replica = &mut Replica::connect(self.endpoint, self.progress)?;
        if let Resync::Full { start } = replica.resume(&mut self.position)? {
            self.copy(replica, start)?;
        }
        control.check_replicates(&self.position)?;
        self.catch_up(control, replica)?;
        self.copies = 0;
        let pid = std::process::id();
        self.progress.report(
            json!({ "event": "following", "offset": self.position.cursor.offset, "pid": pid }),
            format_args!("{}", SwitchRequest::invitation()),
        );
        self.apply_until_switch(control, replica)?;
        self.switch_over(control, replica)
    }

    /// Applies writes until a switch-over is requested and the lag allows a short pause.
    fn apply_until_switch(&mut self, control: &mut Control, replica: &mut Replica) -> Result<()> {
        let mut requested_at = None;
        let mut evictions_checked_at = Instant::now();
        loop {
            if evictions_checked_at.elapsed() >= EVICTION_INTERVAL {
                self.target.check_nothing_evicted()?;
                evictions_checked_at = Instant::now();
            }
            let lag = self.catch_up(control, replica)?;
            if self.switch.is_made() {
                let waited = requested_at.get_or_insert_with(Instant::now).elapsed();
                if lag < LAG_MAX + waited / 100 {
                    return Ok(());
                }
            }
            let measured_at = Instant::now();
            let writes = self.writes;
            let lag_ms = lag.as_millis();
            self.progress.show(format_args!("following: {writes} writes, {lag_ms} ms behind"))?;
            while measured_at.elapsed() < LAG_INTERVAL {
                self.apply_arrived(replica)?;
            }
        }
    }

    /// Replaces the cluster's keys by the snapshot that precedes `start`.
    fn copy(&mut self, replica: &mut Replica, start: Position) -> Result<()> {
        let followed_id = &self.position.replication_id;
        ensure!(
            followed_id.is_none() || *followed_id == start.replication_id,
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
        // Also after an error, so that a transfer that broke off is repeated.
        self.worked_at = Some(Instant::now());
        let snapshot = snapshot?;
        replica.keep_alive(|| self.replace_keys(&snapshot, started))?;
        self.position = start;
        self.worked_at = Some(Instant::now());
        Ok(())
    }

    fn replace_keys(&mut self, snapshot: &Input, started: Instant) -> Result<()> {
        let rehearsal = Rehearsal::new(self.cluster, self.target)?;
        if let Err(error) = self.verify(&rehearsal, snapshot).context("the source's snapshot") {
            return Err(if self.has_written { error } else { error.context(Unusable) });
        }
        self.has_written = true;
        self.target.begin(ExistingKeys::Delete)?;
        let totals = self.loader.import(snapshot, self.target)?;
        self.loader.report(totals, started);
        Ok(())
    }

    fn verify(&self, rehearsal: &Rehearsal, snapshot: &Input) -> Result<()> {
        let mut content = snapshot.read()?;
        let rehearsed = rehearsal.run(self.loader, &mut content)?;
        content.expect_end()?;
        rehearsal.memory.check_fits(rehearsed.store_bytes)
    }

    /// Commits all writes that the source has now, and returns how long that took.
    fn catch_up(&mut self, control: &mut Control, replica: &mut Replica) -> Result<Duration> {
        let started = Instant::now();
        let source_offset = control.offset()?;
        // A lost connection may have left commands in the batch.
        self.target.flush()?;
        while self.position.cursor.offset < source_offset {
            if started.elapsed() > LAG_MAX {
                let kib = (source_offset - self.position.cursor.offset) >> 10;
                self.progress.show(format_args!("catching up: {kib} KiB behind"))?;
            }
            self.apply_arrived(replica)?;
        }
        Ok(started.elapsed())
    }

    /// Waits briefly for writes, and commits those that have begun to arrive.
    fn apply_arrived(&mut self, replica: &mut Replica) -> Result<()> {
        // After a diskless snapshot, the source sends nothing before an acknowledgement.
        replica.acknowledge(self.position.cursor.offset)?;
        let end = self.position.cursor.offset + replica.wait_for_input()?;
        while self.position.cursor.offset < end {
            self.take_transaction(replica)?;
        }
        self.target.flush()?;
        self.worked_at = Some(Instant::now());
        Ok(())
    }

    /// Adds one command, or all from `MULTI` to `EXEC`, to the batch.
    fn take_transaction(&mut self, replica: &mut Replica) -> Result<()> {
        let mut transaction = Vec::new();
        for sent in replica.read_transaction(&mut self.position.cursor)? {
            for command in translate(self.loader, &sent.command)? {
                transaction.push(DatabaseCommand { database: sent.database, command });
            }
        }
        self.writes += transaction.len() as u64;
        if self.target.push_transaction(transaction)? == Delivery::InParts {
            self.progress.warn(format_args!(
                "the write before offset {} exceeds request_bytes_max; applied it in parts",
                self.position.cursor.offset
            ));
        }
        Ok(())
    }

    /// Stops the source's writes and commits the last ones. Returns when the pause began.
    fn switch_over(&mut self, control: &mut Control, replica: &mut Replica) -> Result<Instant> {
        let paused_at = Instant::now();
        self.fence.pause(control, self.endpoint.timeout)?;
        self.catch_up(control, replica)?;
        self.fence.close(control)?;
        self.catch_up(control, replica)?;
        self.target.check_nothing_evicted()?;
        self.fence.end_pause(control)?;
        Ok(paused_at)
    }

    /// Lets the cluster's keys expire, and reports the switch-over as early as that allows.
    fn finish(&mut self, paused_at: Instant) -> Result<()> {
        const SWITCHED: &str = "the cluster has all writes, and the source accepts no more";
        while let Some(next_due_in) = self.target.release_expiries().context(SWITCHED)? {
            if next_due_in >= RELEASE_HORIZON && paused_at.elapsed() >= RELEASE_TIME {
                break;
            }
        }
        self.report_switch(paused_at);
        self.target.release_all_expiries().context(SWITCHED)?;
        self.progress.report(json!({ "event": "done" }), format_args!("done"));
        Ok(())
    }

    fn report_switch(&self, paused_at: Instant) {
        let pause_ms = paused_at.elapsed().as_millis() as u64;
        let undo = self.fence.undo_commands();
        let state = self.fence.describe();
        self.progress.report(
            json!({
                "event": "switched", "pause_ms": pause_ms, "writes": self.writes,
                "offset": self.position.cursor.offset, "undo": undo,
            }),
            format_args!(
                "switched over with a pause of {pause_ms} ms: point the applications at the \
                 cluster\n{state}"
            ),
        );
    }
}
