//! The commands of scripts and functions: the store as the host of `squall_script`.

use squall_raft_core::planted::{PlantedBug, planted};
use squall_script::{Engine, Flags, Host, Limits, Run};

use super::context::Random;
use super::prelude::*;
use super::{Call, Spec, flag, panics, size_cost};
use crate::store::ELEMENT_BYTES;

/// The steps that a script is charged for a call, and for each element that the call may visit.
/// They decide where replicas stop a script, so they change only with a feature level.
const CALL_STEPS: usize = 128;
const ELEMENT_STEPS: usize = 8;

const NOT_ALLOWED: Frame = Frame::error("ERR This Redis command is not allowed from script");

struct StoreHost<'a, 'b> {
    db: &'a mut Writer<'b>,
    random: Random,
    /// The store is full, and the script may not begin to make it grow.
    denies_growth: bool,
    /// Set if the limit is that of the user.
    quota_refusal: Option<Frame>,
    has_written: bool,
    steps: usize,
}

impl StoreHost<'_, '_> {
    /// Replicas of an earlier release do not know the commands of a later feature level.
    fn knows(&self, spec: &Spec) -> bool {
        spec.level <= self.db.store.level()
    }

    fn out_of_memory(&self) -> Frame {
        self.quota_refusal.clone().map_or(OUT_OF_MEMORY, |error| self.db.refused_for_quota(error))
    }

    fn admit_call(
        &self,
        spec: Option<&'static Spec>,
        args: Vec<Bytes>,
        read_only: bool,
    ) -> Parsed<Call> {
        let spec = spec.ok_or(Frame::error("ERR Unknown Redis command called from script"))?;
        let call = Call::new(spec, args).map_err(|_| {
            Frame::error("ERR Wrong number of args calling Redis command from script")
        })?;
        ensure!(spec.action.is_of_store() && !spec.has(flag::NOSCRIPT), NOT_ALLOWED);
        if let Some((caller, user)) = self.db.caller
            && let Err(denial) = user.permit(&call)
        {
            self.db.observer.inspect(|observer| observer.denied(caller, Some(&denial)));
            return Err(denial.reply_to_script());
        }
        ensure!(
            !(read_only && spec.has(flag::WRITE | flag::MAY_REPLICATE)),
            "ERR Write commands are not allowed from read-only scripts."
        );
        ensure!(
            !self.denies_growth || self.has_written || !spec.has(flag::DENYOOM),
            self.out_of_memory()
        );
        // A script may finish what it has begun, but cannot evade its user's limit that way.
        if spec.has(flag::DENYOOM)
            && let Some(error) = self.db.quota_refusal(2)
        {
            return Err(self.db.refused_for_quota(error));
        }
        if spec.has(flag::DENYOOM) {
            self.db.check_written(true)?;
        }
        ensure!(
            spec.group != "stream" || !call.may_block(),
            error!(
                "ERR {} command is not allowed with BLOCK option from scripts",
                text(&call.args[0])
            )
        );
        call.args.iter().try_for_each(|argument| self.db.check_length(argument.len()))?;
        Ok(call)
    }

    /// Returns how many elements a call may visit beyond those in its arguments and its reply, and
    /// beyond those that it counts itself.
    fn visits(&self, call: &Call) -> usize {
        let db = self.db.read();
        let size = |record: &Record| {
            record.large().map_or(record.value_slice().len() / ELEMENT_BYTES, |large| large.len())
        };
        let sizes = || call.keys().filter_map(|key| db.record(key)).map(size);
        match call.spec.name {
            "keys" => db.database.stored_len(),
            "flushall" | "flushdb" => 4096,
            "restore" => 8 * call.args[3].len(),
            "debug|sleep" => 1 << 18,
            "lcs" => sizes().fold(16, |product, size| product.saturating_mul(size + 1)),
            "dump" | "pfcount" | "pfmerge" => sizes().sum(),
            _ if call.spec.has(flag::LINEAR) && !db.store.has_safeguards() => sizes().sum(),
            _ => 0,
        }
    }
}

impl Host for StoreHost<'_, '_> {
    fn call(&mut self, args: Vec<Bytes>, protocol: Protocol, read_only: bool) -> Frame {
        self.steps += CALL_STEPS + ELEMENT_STEPS * size_cost(&args);
        let spec = Spec::of(&args).ok().filter(|spec| self.knows(spec));
        let call = match self.admit_call(spec, args, read_only) {
            Ok(call) => call,
            Err(error) => {
                self.db.observer.inspect(|observer| observer.refused(spec, &error));
                return error;
            }
        };
        self.steps += ELEMENT_STEPS * self.visits(&call);
        self.has_written |= call.spec.has(flag::WRITE);
        self.db.protocol = protocol;
        let bytes = self.db.store.bytes();
        self.db.store.work.take();
        let reply = call.run(self.db);
        if self.db.refusal().is_some() {
            // Unlike an error, the end of the steps cannot be caught.
            self.steps = usize::MAX;
            return reply;
        }
        if self.db.store.has_safeguards() {
            self.steps += ELEMENT_STEPS * self.db.store.work.take();
        }
        // So the limit on steps also bounds what the store and its undo log grow by.
        let writes = call.spec.has(flag::WRITE | flag::MAY_REPLICATE);
        let written: usize = if writes { call.args.iter().map(Bytes::len).sum() } else { 0 };
        self.steps += written.max(self.db.store.bytes().saturating_sub(bytes) as usize);
        if let Some(observer) = self.db.observer {
            observer.ran(self.db.store, &call, &reply);
        }
        reply
    }

    fn take_steps(&mut self) -> u64 {
        core::mem::take(&mut self.steps) as u64
    }

    fn admit(&mut self, flags: Flags) -> Parsed<()> {
        self.denies_growth = (self.db.is_full || self.quota_refusal.is_some())
            && !flags.allow_oom
            && !flags.no_writes;
        ensure!(!(self.denies_growth && flags.has_shebang), self.out_of_memory());
        Ok(())
    }

    fn is_command(&self, name: &[u8]) -> bool {
        Spec::named(name).is_some_and(|spec| self.knows(spec))
    }

    fn permits(&self, args: Vec<Bytes>) -> bool {
        self.db
            .caller
            .is_none_or(|(_, user)| Call::find(args).is_ok_and(|call| user.permit(&call).is_ok()))
    }

    fn has_safeguards(&self) -> bool {
        self.db.store.has_safeguards()
    }

    fn roll_back(&mut self) {
        if !planted(PlantedBug::StoppedScriptKeepsWrites) {
            self.db.store.roll_back();
        }
        (self.db.random, self.has_written, self.steps) = (self.random, false, 0);
    }
}

/// The commands that run or change scripts.
pub fn execute(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let engine = db.engine.take().ok_or(NOT_ALLOWED)?;
        let steps_max = db.store.settings.get(Setting::ScriptStepsMax);
        let is_trial = (1..steps_max).contains(&db.script_steps) && !is(&args[0], "FUNCTION");
        let limits = Limits {
            steps_max: if is_trial { db.script_steps } else { steps_max },
            memory_bytes_max: db.store.settings.get(Setting::ScriptMemoryBytesMax),
        };
        let mut run = Run { seed: db.random.next_u64(), protocol: db.protocol, limits };
        if planted(PlantedBug::ScriptSeedByOwnClock) {
            run.seed = crate::host::planted_wall_clock().as_micros() as u64;
        }
        let mut scripts = core::mem::take(&mut db.store.scripts);
        let reads = db.store.tracked_reads.len();
        db.store.begin();
        let mut host = StoreHost {
            random: db.random,
            quota_refusal: db.quota_refusal(1),
            db,
            denies_growth: false,
            has_written: false,
            steps: 0,
        };
        let reply = panics::catch(|| engine.execute(&mut scripts, &mut host, run, args));
        let reply = reply.unwrap_or_else(|| {
            *engine = Engine::default();
            host.roll_back();
            panics::reply(host.db.store, &name(args))
        });
        db.is_postponed = is_trial && engine.ran_out_of_steps();
        db.store.commit();
        if db.store.tracked_reads.len() > reads {
            // Redis 7.0 tracks the declared keys of a script that reads.
            db.note_reads(args.iter().skip(3).take(count(&args[2]).unwrap_or(0)));
        }
        (db.store.scripts, db.engine, db.protocol) = (scripts, Some(engine), run.protocol);
        Ok(reply)
    })
}

/// `SCRIPT LOAD`, `FUNCTION LOAD` and `FUNCTION RESTORE`.
pub fn load(args: &[Bytes]) -> Parsed<impl Update> {
    let run = execute(args)?;
    Ok(move |db: &mut Writer| {
        let Some(bytes_max) = db.loaded_bytes_max() else { return run(db) };
        // Only running a library shows its size.
        let before = db.store.scripts.clone();
        let (reply, bytes) = (run(db)?, db.store.scripts.retained_bytes());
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
        Ok(offload_if(db.store.scripts.stats().bytes >= LONG_BYTES as u64, || {
            db.store.scripts.query(args)
        }))
    })
}

pub fn writes(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.store.scripts.may_write(&args[2], &args[3]).into()))
}
