//! Follows a source that allows no replicas, by reading all its keys again and again.
//!
//! A pass writes the keys that differ from the pass before, each as a whole. So the cluster shows
//! no single moment of the source, until a pass runs while the source takes no writes. Keyspace
//! notifications could not replace that pass: Redis sends none for `XACK`, `SWAPDB` and others.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use serde_json::json;
use squall_rdb::Payload;

use super::expiry::unix_ms;
use super::follow::{OUTAGE_MAX, RETRY_PAUSE};
use super::load::{Destination, Emit, Loader, Totals};
use super::rehearsal::Rehearsal;
use super::source::{Control, Dump, Endpoint, Expiry, Fence, Scanner, is_disconnection};
use super::target::{ExistingKeys, Target};
use super::words::excerpt;
use super::{Cluster, DEFAULT_DATABASE, Unusable};
use crate::cli::cluster::RoundRobin;
use crate::cli::fingerprint::Fingerprint;
use crate::cli::replies::Info;
use crate::cli::switch::SwitchRequest;

/// The source rests for as long as a pass took, and at least for this time.
const PASS_PAUSE_MIN: Duration = Duration::from_millis(200);
const STOP_THE_APPLICATIONS: &str = "the source allows neither CONFIG nor CLIENT PAUSE WRITE, so \
    kvctl cannot stop its writes: stop the applications before you switch over";

/// What the cluster has of a key.
struct Copied {
    /// `None` until the key is written.
    fingerprint: Option<Fingerprint>,
    expiry: Option<Expiry>,
    /// The last pass that has seen the key.
    pass: u64,
}

/// What the cluster has of the source.
#[derive(Default)]
struct Inventory {
    keys: BTreeMap<u64, HashMap<Bytes, Copied>>,
    /// The sources of the function libraries.
    libraries: Vec<Vec<u8>>,
    passes: u64,
}

struct Pass {
    totals: Totals,
    /// The keys and libraries that were written or deleted, except keys that have expired.
    changes: u64,
}

impl Inventory {
    /// Reads the whole source, and emits the commands for what has changed.
    fn update(
        &mut self,
        scanner: &mut Scanner,
        loader: &Loader,
        phase: &str,
        emit: Emit,
    ) -> Result<Pass> {
        self.passes += 1;
        let mut pass = Pass { totals: Totals::default(), changes: 0 };
        self.update_libraries(scanner, &mut pass, emit)?;
        scanner.for_each_key(|dump| {
            loader.progress.show(format_args!("{phase}: {} keys", pass.totals.keys))?;
            self.update_key(&dump, loader, &mut pass, emit)
                .with_context(|| format!("at key {}", excerpt(&dump.key)))
        })?;
        // `SCAN` returns every key that exists throughout a pass.
        let now_ms = unix_ms();
        for (database, keys) in &mut self.keys {
            for (key, copied) in keys.extract_if(|_, copied| copied.pass != self.passes) {
                pass.changes += u64::from(copied.expiry.is_none_or(|expiry| expiry.at_ms > now_ms));
                emit(*database, command!["DEL", key])?;
            }
        }
        Ok(pass)
    }

    fn update_key(
        &mut self,
        dump: &Dump,
        loader: &Loader,
        pass: &mut Pass,
        emit: Emit,
    ) -> Result<()> {
        let keys = self.keys.entry(dump.database).or_default();
        if keys.get(&dump.key).is_some_and(|copied| copied.pass == self.passes) {
            // `SCAN` may repeat a key.
            return Ok(());
        }
        let payload = Payload::new(&dump.payload, u64::MAX)?;
        if let Some(module) = loader.foreign_module(&payload) {
            let other = format!("it belongs to the module {module}");
            let reason = super::modules::obstacle(&module, loader.options).unwrap_or(&other);
            ensure!(loader.options.skips_modules, "{reason}; --skip-modules omits it");
            *pass.totals.skipped.entry(module).or_default() += 1;
            return Ok(());
        }
        pass.totals.keys += 1;
        let fingerprint = Some(Fingerprint::of(&payload, 0)?);
        let copied = keys.entry(dump.key.clone());
        let copied = copied.or_insert(Copied { fingerprint: None, expiry: None, pass: 0 });
        copied.pass = self.passes;
        if copied.fingerprint == fingerprint && Expiry::is_same(copied.expiry, dump.expiry) {
            return Ok(());
        }
        pass.changes += 1;
        let expiry_ms = dump.expiry.map(|expiry| expiry.at_ms);
        let key = Destination { database: dump.database, name: &dump.key, expiry_ms };
        loader.load_payload(&key, &payload, emit)?;
        (copied.fingerprint, copied.expiry) = (fingerprint, dump.expiry);
        Ok(())
    }

    fn update_libraries(
        &mut self,
        scanner: &mut Scanner,
        pass: &mut Pass,
        emit: Emit,
    ) -> Result<()> {
        let libraries = scanner.libraries()?.unwrap_or_default();
        // Deletions come first, because a function may have moved to another library.
        for gone in self.libraries.iter().filter(|source| !libraries.contains(source)) {
            let name = library_name(gone).context("a library of the source has no name")?;
            emit(DEFAULT_DATABASE, command!["FUNCTION", "DELETE", name])?;
            pass.changes += 1;
        }
        for source in libraries.iter().filter(|source| !self.libraries.contains(source)) {
            emit(DEFAULT_DATABASE, command!["FUNCTION", "LOAD", "REPLACE", source])?;
            pass.changes += 1;
        }
        pass.totals.functions = libraries.len() as u64;
        self.libraries = libraries;
        Ok(())
    }
}

/// Finds the name in the first line, which is `#!lua name=NAME`.
fn library_name(source: &[u8]) -> Option<Bytes> {
    let line = source.split(|byte| *byte == b'\n').next()?;
    squall_resp::split_inline(line)?.into_iter().find_map(|word| {
        let (option, name) = word.split_at_checked("name=".len())?;
        option.eq_ignore_ascii_case(b"name=").then(|| word.slice_ref(name))
    })
}

/// The state that outlasts a connection to the source.
struct Follower<'a> {
    endpoint: &'a Endpoint,
    loader: &'a Loader<'a>,
    target: &'a mut Target,
    switch: &'a SwitchRequest,
    /// Changes when the source restarts.
    run_id: Option<String>,
    inventory: Inventory,
    /// Until the first pass is complete: when the import began.
    started: Option<Instant>,
    /// The first failure since the last complete pass.
    failing_since: Option<Instant>,
    /// The changes after the first pass.
    writes: u64,
    /// Is open whenever a connection begins. `None` if the source allows none.
    fence: Option<Fence>,
}

pub fn run(
    endpoint: &Endpoint,
    cluster: &Cluster,
    loader: &Loader,
    target: &mut Target,
    switch: &SwitchRequest,
) -> Result<()> {
    let started = Some(Instant::now());
    let mut control = Control::connect(endpoint)?;
    control.check_is_primary()?;
    let fence = Fence::is_possible(&mut control)?.then(Fence::default);
    if fence.is_none() {
        loader.progress.warn(format_args!("{STOP_THE_APPLICATIONS}"));
    }
    let run_id = control.run_id()?;
    ensure!(run_id != own_run_id(cluster)?, "it is this cluster");
    verify(&mut Scanner::new(&mut control)?, &Rehearsal::new(cluster, target)?, loader)?;
    drop(control);

    target.begin(ExistingKeys::Delete)?;
    let mut follower = Follower {
        endpoint,
        loader,
        target,
        switch,
        run_id,
        inventory: Inventory::default(),
        started,
        failing_since: None,
        writes: 0,
        fence,
    };
    follower.follow_with_retries().context("not switched over (to start again, add --flush)")
}

fn own_run_id(cluster: &Cluster) -> Result<Option<String>> {
    let reply = RoundRobin::default().connect(cluster, cluster.timeout)?.call(&[b"INFO"])?;
    let info = Info::from_reply(&reply).context("the cluster's INFO is not text")?;
    Ok(info.field("run_id").map(str::to_owned))
}

/// Tries one pass in a scratch store.
fn verify(scanner: &mut Scanner, rehearsal: &Rehearsal, loader: &Loader) -> Result<()> {
    if let Err(refusal) = scanner.libraries()? {
        loader.progress.warn(format_args!("functions are not copied: {refusal}"));
    }
    let pass = |emit: Emit| Inventory::default().update(scanner, loader, "verifying", emit);
    let result = rehearsal.try_commands(loader, pass);
    match result.and_then(|(_, store_bytes)| rehearsal.memory.check_fits(store_bytes)) {
        Err(error) if !is_disconnection(&error) => Err(error.context(Unusable)),
        result => result,
    }
}

impl Follower<'_> {
    fn follow_with_retries(&mut self) -> Result<()> {
        loop {
            let Err(error) = self.follow() else { return Ok(()) };
            if let Some(fence) = &mut self.fence {
                fence.reopen(self.endpoint).with_context(|| format!("{error:#}"))?;
            }
            self.loader.progress.check_interrupted()?;
            let is_new = self.failing_since.is_none();
            let failing_for = self.failing_since.get_or_insert_with(Instant::now).elapsed();
            if !is_disconnection(&error) || failing_for >= OUTAGE_MAX {
                return Err(error);
            }
            if is_new {
                self.loader.progress.warn(format_args!("{error:#}; reconnecting"));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Connects, and follows up to the end of the switch-over or an error.
    fn follow(&mut self) -> Result<()> {
        let progress = self.loader.progress;
        let control = &mut Control::connect(self.endpoint)?;
        control.check_is_primary()?;
        ensure!(
            control.run_id()? == self.run_id,
            "the source has restarted, and may have lost data that the cluster has"
        );
        let began = Instant::now();
        self.pass(control)?;
        let mut took = began.elapsed();
        let pass_ms = took.as_millis() as u64;
        progress.report(
            json!({ "event": "following", "pass_ms": pass_ms, "pid": std::process::id() }),
            format_args!(
                "{}\nthe switch-over reads all keys once more, which took {pass_ms} ms",
                SwitchRequest::invitation()
            ),
        );
        loop {
            self.switch.wait(took.max(PASS_PAUSE_MIN), progress)?;
            if self.switch.is_made() {
                return self.switch_over(control);
            }
            let began = Instant::now();
            self.pass(control)?;
            took = began.elapsed();
        }
    }

    /// Commits what has changed, and returns the number of changes.
    fn pass(&mut self, control: &mut Control) -> Result<u64> {
        let phase = match self.started {
            Some(_) => "importing".to_owned(),
            None => format!("following: {} writes; comparing", self.writes),
        };
        let emit = &mut |database, command| self.target.push(database, command);
        let pass = self.inventory.update(&mut Scanner::new(control)?, self.loader, &phase, emit)?;
        self.target.flush()?;
        self.target.check_nothing_evicted()?;
        self.failing_since = None;
        match self.started.take() {
            Some(started) => self.loader.report(pass.totals, started),
            None => self.writes += pass.changes,
        }
        Ok(pass.changes)
    }

    fn switch_over(&mut self, control: &mut Control) -> Result<()> {
        let paused_at = Instant::now();
        if let Some(fence) = &mut self.fence {
            fence.pause(control, self.endpoint.timeout)?;
            fence.close(control)?;
            self.pass(control)?;
        } else {
            self.wait_for_silence(control)?;
        }
        let (undo, state) = match &mut self.fence {
            Some(fence) => {
                fence.end_pause(control)?;
                (fence.undo_commands(), fence.describe())
            }
            None => (&[][..], "the source still accepts writes, and they would be lost".into()),
        };
        let pause_ms = paused_at.elapsed().as_millis() as u64;
        let progress = self.loader.progress;
        progress.report(
            json!({
                "event": "switched", "pause_ms": pause_ms, "writes": self.writes, "undo": undo,
                "source_accepts_writes": self.fence.is_none(),
            }),
            format_args!(
                "switched over with a pause of {pause_ms} ms: point the applications at the \
                 cluster\n{state}"
            ),
        );
        progress.report(json!({ "event": "done" }), format_args!("done"));
        Ok(())
    }

    /// Repeats the pass until one finds no change.
    fn wait_for_silence(&mut self, control: &mut Control) -> Result<()> {
        for pass in 0.. {
            if self.pass(control)? == 0 {
                break;
            }
            // The first pass has the writes from before the request.
            if pass == 1 {
                let text = "the source still receives writes; waiting until the applications stop";
                self.loader.progress.warn(format_args!("{text}"));
            }
            std::thread::sleep(PASS_PAUSE_MIN);
        }
        Ok(())
    }
}
