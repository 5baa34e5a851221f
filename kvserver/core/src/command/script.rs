//! The commands of scripts and functions. `squall_script` runs them, and reaches the store through
//! `script_host.rs`.

use squall_raft_core::bugs::{Bug, planted};
use squall_script::{Engine, Limits, Run};

use super::prelude::*;
use super::script_host::{NOT_ALLOWED, StoreHost};
use super::{Drafting, panics};
use crate::host::planted_wall_clock;

/// `EVAL script numkeys key ...`, and likewise the other commands that run a script.
const KEY_COUNT_AT: usize = 2;

/// The commands that run or change scripts.
pub fn execute(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| Ok(run(db, args, None)))
}

/// With `drafts`, the script's calls run there.
pub(super) fn run(db: &mut Writer, args: &[Bytes], drafts: Option<&mut dyn Drafting>) -> Frame {
    let Some(engine) = db.engine.take() else { return NOT_ALLOWED };
    let reply = run_on(engine, db, args, drafts);
    db.engine = Some(engine);
    reply
}

fn run_on(
    engine: &mut Engine,
    db: &mut Writer,
    args: &[Bytes],
    drafts: Option<&mut dyn Drafting>,
) -> Frame {
    let steps_max = db.store.settings.get(Setting::ScriptStepsMax);
    // `FUNCTION` changes libraries and has no trial: it gets all steps at once.
    let trial_steps =
        db.trial_steps.filter(|steps| *steps < steps_max && !is(&args[0], "FUNCTION"));
    let limits = Limits {
        steps_max: trial_steps.unwrap_or(steps_max),
        memory_bytes_max: db.store.settings.get(Setting::ScriptMemoryBytesMax),
    };
    let mut run = Run { seed: db.random.next_u64(), protocol: db.protocol, limits };
    if planted(Bug::ScriptSeedByOwnClock) {
        run.seed = planted_wall_clock().as_micros() as u64;
    }

    // The engine and the host cannot both borrow the store.
    let mut scripts = core::mem::take(&mut db.store.scripts);
    let earlier_reads = db.store.tracked_reads.len();
    db.store.begin();
    let mut host = StoreHost::new(db, declared_keys(args), drafts);
    let reply = match panics::catch(|| engine.execute(&mut scripts, &mut host, run, args)) {
        Ok(reply) => reply,
        Err(panic) => {
            *engine = Engine::default();
            squall_script::Host::roll_back(&mut host);
            panic.reply(host.store(), &name(args))
        }
    };
    let misplaced = host.finish();
    db.store.commit();
    db.store.scripts = scripts;
    // The script may have chosen another protocol for its commands.
    db.protocol = run.protocol;
    db.has_failed_trial = trial_steps.is_some() && engine.ran_out_of_steps() && misplaced.is_none();

    if db.store.tracked_reads.len() > earlier_reads {
        // Redis 7.0 tracks the declared keys of a script that reads.
        db.track_reads(declared_keys(args).iter());
    }
    misplaced.unwrap_or(reply)
}

/// Returns none for a malformed call, and for the commands that only load scripts.
fn declared_keys(args: &[Bytes]) -> &[Bytes] {
    let Some([number, rest @ ..]) = args.get(KEY_COUNT_AT..) else { return &[] };
    count(number).ok().and_then(|keys| rest.get(..keys)).unwrap_or_default()
}

/// Whether a script has ended at the setting `script-steps-max`. A reply may come from another
/// node, so only its text shows that.
pub fn is_step_limit_error(reply: &Frame) -> bool {
    matches!(reply, Frame::Error(text) if text.contains("script-steps-max"))
}

/// `SCRIPT LOAD`, `FUNCTION LOAD` and `FUNCTION RESTORE`.
pub fn load(args: &[Bytes]) -> Parsed<impl Update> {
    let run = execute(args)?;
    Ok(move |db: &mut Writer| {
        let Some(bytes_max) = db.loaded_bytes_max() else { return run(db) };
        // Only running a library shows its size.
        let before = db.store.scripts.clone();
        let reply = run(db)?;
        let bytes = db.store.scripts.retained_bytes();
        if bytes <= bytes_max.max(before.retained_bytes()) {
            return Ok(reply);
        }
        db.store.scripts = before;
        Err(error!(
            "OOM scripts and functions would have {bytes} bytes, the limit on memory allows \
             {bytes_max}"
        ))
    })
}

/// The commands that read the loaded scripts.
pub fn query(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let scripts = &db.store.scripts;
        Ok(offload_if(scripts.stats().bytes >= LONG_BYTES as u64, || scripts.query(args)))
    })
}

/// `SCRIPT WRITES command script`
pub fn writes(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.store.scripts.may_write(&args[2], &args[3]).into()))
}
