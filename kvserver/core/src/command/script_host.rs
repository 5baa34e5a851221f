//! The store as the host of a script: admits and runs the commands that the script calls, and
//! charges it steps for them.
//!
//! The charges decide where replicas stop a script, so they change only with a feature level.

use squall_raft_core::bugs::{Bug, planted};
use squall_script::Host;

use super::acl::Denial;
use super::prelude::*;
use super::{
    Call, Caller, Drafting, Footprint, Group, Local, Marker, Place, Random, Reach, Slots, Spec,
    flag, size_cost,
};
use crate::store::Store;
use crate::store::users::Edition;

/// The steps for a call, and for each element that the call may visit.
const CALL_STEPS: usize = 128;
const ELEMENT_STEPS: usize = 8;

pub(super) const NOT_ALLOWED: Frame =
    Frame::error("ERR This Redis command is not allowed from script");
/// No client sees it: the batch stops instead.
const INTERRUPTED: Frame = Frame::error("ERR the script must run again");
const UNKNOWN_COMMAND: Frame = Frame::error("ERR Unknown Redis command called from script");
const WRONG_ARITY: Frame =
    Frame::error("ERR Wrong number of args calling Redis command from script");

/// Sees the commands that scripts run. It must not influence the state.
pub trait ScriptObserver: Sync {
    /// Follows a command that has run.
    fn ran(&self, store: &Store, call: &Call, reply: &Frame);
    /// Follows a command that was not admitted. `spec` is `None` for an unknown one.
    fn refused(&self, spec: Option<&Spec>, error: &Frame);
    /// Precedes [`Self::refused`] if the user lacks a permission.
    fn denied(&self, caller: &Caller, denial: &Denial);
    /// Follows [`Self::denied`], with the call and its database.
    #[doc(hidden)]
    fn denied_call(&self, _caller: &Caller, _database: u8, _call: &Call) {}
    /// The user's limit on memory has refused a command, also one outside a script.
    fn exceeded_quota(&self, caller: &Caller);
    /// Follows a script that has used more than one slot of whole databases.
    fn crossed(&self, _footprint: &Footprint) {}
    /// Follows a script that has flushed or swapped databases, and was not undone.
    #[doc(hidden)]
    fn flushed(&self, _flush: &ScriptFlush) {}
}

/// A script's `FLUSHALL`, `FLUSHDB` or `SWAPDB`.
#[doc(hidden)]
pub struct ScriptFlush<'a> {
    pub caller: Option<&'a Caller>,
    pub unix_ms: u64,
    pub database: u8,
    pub call: &'a Call,
    /// The script has run on a stage, so its transaction may still fail.
    pub is_draft: bool,
}

impl Writer<'_> {
    /// Passes flushes to the observer, unless a transaction holds them until its end.
    #[cold]
    pub(super) fn report_flushes(&mut self, flushes: Vec<(u8, Call)>, is_draft: bool) {
        if let Some(held) = &mut self.held_flushes {
            return held.extend(flushes);
        }
        let Some(observer) = self.observer else { return };
        let caller = self.client.map(|client| client.caller);
        let unix_ms = self.store.to_unix_ms(self.now_ms);
        for &(database, ref call) in &flushes {
            observer.flushed(&ScriptFlush { caller, unix_ms, database, call, is_draft });
        }
    }
}

/// How many elements a script is charged for a command, beyond those in its arguments and its
/// reply, and beyond the work that the store counts.
#[derive(Clone, Copy)]
pub(crate) enum ScriptCost {
    /// None. Below feature level 6, a command with the flag `LINEAR` is charged as `Sum`.
    Counted,
    Fixed(usize),
    /// One for each key of the database.
    AllKeys,
    /// `factor` for each byte of this argument.
    PerByte {
        argument: usize,
        factor: usize,
    },
    /// The sum of the sizes of its keys.
    Sum,
    /// The product of the sizes of its keys, times this factor.
    Product(usize),
}

impl ScriptCost {
    fn elements(self, db: Reader, call: &Call) -> usize {
        let sizes = call.keys().filter_map(|key| db.record(key)).map(Record::elements);
        match self {
            Self::Counted if call.spec.has(flag::LINEAR) && !db.store.has_safeguards() => {
                sizes.sum()
            }
            Self::Counted => 0,
            Self::Fixed(elements) => elements,
            Self::AllKeys => db.database.stored_len(),
            Self::PerByte { argument, factor } => factor * call.args[argument].len(),
            Self::Sum => sizes.sum(),
            Self::Product(factor) => {
                sizes.fold(factor, |product, size| product.saturating_mul(size + 1))
            }
        }
    }
}

/// Why a script cannot continue in its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Lock,
    /// A call needs another partition. This is the first place that the call uses.
    Border(Place),
}

/// The store during one run of a script.
pub(super) struct StoreHost<'a, 'b, 'd> {
    db: &'a mut Writer<'b>,
    /// Present on a stage, whose store has no keys; see `across/stage.rs`.
    drafts: Option<&'d mut dyn Drafting>,
    /// The writer's random numbers at the start, for a rollback.
    first_random: Random,
    /// The error for growth, if the user was beyond its quota at the start.
    quota_error: Option<Frame>,
    /// The store or the quota is full, and the script may not begin to make it grow.
    denies_growth: bool,
    has_written: bool,
    /// The charges that the engine has not taken yet.
    steps: usize,
    /// Its declared keys, and what it has used so far.
    footprint: Footprint,
    /// It has tried to use what is locked or elsewhere, and must be undone. This is its reply.
    misplaced: Option<Frame>,
    /// Each with its database. The observer gets them once the script can no longer be undone.
    flushes: Vec<(u8, Call)>,
}

impl<'a, 'b, 'd> StoreHost<'a, 'b, 'd> {
    pub fn new(
        db: &'a mut Writer<'b>,
        declared_keys: &[Bytes],
        drafts: Option<&'d mut dyn Drafting>,
    ) -> Self {
        let mut footprint = Footprint::default();
        for key in declared_keys {
            footprint.add_key(db.store.selected_index() as u8, key);
        }
        Self {
            footprint,
            misplaced: None,
            flushes: Vec::new(),
            first_random: db.random,
            quota_error: db.quota_error(),
            denies_growth: false,
            has_written: false,
            steps: 0,
            db,
            drafts,
        }
    }

    pub fn store(&self) -> &Store {
        self.db.store
    }

    /// Ends the run. Returns the reply of a script that has left its partition, and undoes it.
    pub fn finish(mut self) -> Option<Frame> {
        let Some(reply) = self.misplaced.take() else {
            if self.footprint.needs_base {
                // The script runs in the partition of its database.
                self.footprint.add_databases([self.db.store.selected_index() as u8]);
            }
            let database = self.footprint.databases.first().unwrap_or(0);
            if let Some(observer) = self.db.observer
                && !(self.db.may_cross && self.footprint.can_cross())
                && (self.footprint.slots == Slots::Several || self.footprint.leaves(database))
            {
                observer.crossed(&self.footprint);
            }
            if !self.flushes.is_empty() {
                self.db.report_flushes(self.flushes, self.drafts.is_some());
            }
            return None;
        };
        self.roll_back();
        Some(reply)
    }

    /// Ends the script before a call that its partition cannot run.
    fn check_reach(&mut self, call: &Call) -> Parsed<()> {
        let is_first = self.footprint == Footprint::default();
        self.footprint.add(call, &mut (self.db.store.selected_index() as u8));
        if self.db.may_cross {
            return self.check_border(call);
        }
        let Footprint { databases, slots, .. } = self.footprint;
        if self.misplaced.is_none() && self.footprint.fits(&self.db.store.placement.partition) {
            return Ok(());
        }
        // Unlike an error, the end of the steps cannot be caught.
        self.steps = usize::MAX;
        let reply = match (databases.first(), slots) {
            (Some(database), Slots::One(slot)) if is_first => {
                Marker::Elsewhere(Place { database, slot }).encode()
            }
            _ => self.footprint.refusal(),
        };
        Err(self.misplaced.get_or_insert(reply).clone())
    }

    fn check_border(&mut self, call: &Call) -> Parsed<()> {
        if self.footprint.lies_in(&self.db.store.placement.partition) {
            return Ok(());
        }
        let selected = self.db.store.selected_index() as u8;
        let place = Footprint::of([call], selected).first_place(selected);
        self.db.obstacle = Some(Obstacle::Border(place));
        Err(self.interrupt())
    }

    /// Ends the script for good: unlike an error, the end of the steps cannot be caught.
    fn interrupt(&mut self) -> Frame {
        self.steps = usize::MAX;
        self.misplaced.insert(INTERRUPTED).clone()
    }

    /// Ends the script before a call that must wait. The request then runs again.
    fn check_locks(&mut self, call: &Call) -> Parsed<()> {
        let store = &self.db.store;
        if !store.locks().stop(call, store.selected_index() as u8) {
            return Ok(());
        }
        self.db.obstacle = Some(Obstacle::Lock);
        Err(self.interrupt())
    }

    /// Replicas of an earlier release do not know the commands of a later feature level.
    fn knows(&self, spec: &Spec) -> bool {
        spec.level <= self.db.store.level()
    }

    /// Whether they would find its subcommand, and accept the number of its arguments.
    fn knows_form(&self, call: &Call) -> bool {
        let lists_keys =
            call.spec.is(Local::CommandGetkeys) || call.spec.is(Local::CommandGetkeysandflags);
        let is_newer = call.spec.level >= SAFEGUARDS
            || call.has_newer_arity()
            || (lists_keys && call.args.len() == 3);
        !is_newer || self.db.store.has_safeguards()
    }

    fn edition(&self) -> Edition {
        Edition::of_level(self.db.store.level())
    }

    fn out_of_memory(&self) -> Frame {
        match &self.quota_error {
            Some(error) => self.db.report_quota_error(error.clone()),
            None => OUT_OF_MEMORY,
        }
    }

    /// The order of the checks decides which error a stored entry replays with.
    fn admit_call(
        &self,
        spec: Option<&'static Spec>,
        args: Vec<Bytes>,
        read_only: bool,
    ) -> Parsed<Call> {
        let spec = spec.ok_or(UNKNOWN_COMMAND)?;
        let call = Call::new(spec, args).map_err(|_| WRONG_ARITY)?;
        ensure!(self.knows_form(&call), WRONG_ARITY);
        ensure!(spec.action.is_of_store() && !spec.has(flag::NOSCRIPT), NOT_ALLOWED);
        let follows_redis_8 = self.db.store.follows_redis_8();
        ensure!(follows_redis_8 || !spec.has(flag::WAS_NOSCRIPT), NOT_ALLOWED);
        self.check_permissions(&call)?;
        ensure!(
            !(read_only && spec.has(flag::WRITE | flag::MAY_REPLICATE)),
            "ERR Write commands are not allowed from read-only scripts."
        );
        if spec.has(flag::DENYOOM) {
            self.check_growth()?;
        }
        if !follows_redis_8
            && spec.group == Group::Stream
            && call.may_block_at(self.db.store.level())
        {
            let name = text(&call.args[0]);
            return Err(error!("ERR {name} command is not allowed with BLOCK option from scripts"));
        }
        for argument in &call.args {
            self.db.check_length(argument.len())?;
        }
        Ok(call)
    }

    fn check_permissions(&self, call: &Call) -> Parsed<()> {
        let Some(client) = self.db.client else { return Ok(()) };
        let Err(denial) = client.user.permit_in(self.edition(), call) else { return Ok(()) };
        if let Some(observer) = self.db.observer {
            observer.denied(client.caller, &denial);
            observer.denied_call(client.caller, self.db.store.selected_index() as u8, call);
        }
        Err(denial.reply_to_script(&client.user.name, self.edition()))
    }

    fn check_growth(&self) -> Parsed<()> {
        // A script may finish what it has begun, but cannot evade its user's limit that way.
        ensure!(!self.denies_growth || self.has_written, self.out_of_memory());
        self.db.check_script_overdraft()?;
        self.db.check_growth()
    }

    #[inline]
    fn reply_to(&mut self, call: &Call) -> Option<Frame> {
        let drafts = self.drafts.as_mut().filter(|_| call.spec.action.reach != Reach::Select);
        let Some(drafts) = drafts else { return Some(call.run(self.db)) };
        match self.db.check_writable(call).and_then(|()| call.check()) {
            Ok(()) => drafts.run((self.db.store.selected_index() as u8, call), self.db.protocol),
            Err(error) => Some(error),
        }
    }

    /// Runs an admitted call, and charges for it.
    fn run_call(&mut self, call: &Call) -> Frame {
        self.steps += ELEMENT_STEPS * call.spec.action.script_cost.elements(self.db.read(), call);
        self.has_written |= call.spec.has(flag::WRITE);
        let bytes_before = self.db.store.bytes();
        // The work so far is that of other commands.
        self.db.store.work.take();
        let Some(reply) = self.reply_to(call) else { return self.interrupt() };
        if self.db.needs_log().is_some() {
            // Unlike an error, the end of the steps cannot be caught.
            self.steps = usize::MAX;
            return reply;
        }
        if self.db.store.has_safeguards() {
            self.steps += ELEMENT_STEPS * self.db.store.work.take();
        }
        // A step for each byte, so the limit also bounds what the store and its undo log grow by.
        let writes = call.spec.has(flag::WRITE | flag::MAY_REPLICATE);
        let written_bytes: usize = if writes { call.args.iter().map(Bytes::len).sum() } else { 0 };
        let grown_bytes = self.db.store.bytes().saturating_sub(bytes_before) as usize;
        self.steps += written_bytes.max(grown_bytes);
        if (call.spec.has(flag::FLUSHES) || call.spec.action.reach == Reach::Swap)
            && !reply.is_error()
        {
            self.flushes.push((self.db.store.selected_index() as u8, call.clone()));
        }
        if let Some(observer) = self.db.observer {
            observer.ran(self.db.store, call, &reply);
        }
        reply
    }
}

impl Host for StoreHost<'_, '_, '_> {
    fn call(&mut self, args: Vec<Bytes>, protocol: Protocol, read_only: bool) -> Frame {
        self.steps += CALL_STEPS + ELEMENT_STEPS * size_cost(&args);
        let spec = Spec::of(&args).ok().filter(|spec| self.knows(spec));
        match self.admit_call(spec, args, read_only) {
            Ok(call) => {
                if let Err(error) = self.check_reach(&call).and_then(|()| self.check_locks(&call)) {
                    return error;
                }
                self.db.protocol = protocol;
                self.run_call(&call)
            }
            Err(error) => {
                if let Some(observer) = self.db.observer {
                    observer.refused(spec, &error);
                }
                error
            }
        }
    }

    fn take_steps(&mut self) -> u64 {
        core::mem::take(&mut self.steps) as u64
    }

    fn admit(&mut self, flags: squall_script::Flags) -> Parsed<()> {
        let is_full = self.db.is_full || self.quota_error.is_some();
        self.denies_growth = is_full && !flags.allow_oom && !flags.no_writes;
        // As in Redis, a script that declares its flags fails at once, and not at its first write.
        ensure!(!(self.denies_growth && flags.has_shebang), self.out_of_memory());
        Ok(())
    }

    fn is_command(&self, name: &[u8]) -> bool {
        Spec::named(name).is_some_and(|spec| self.knows(spec))
    }

    fn fits_arity(&self, args: &[Bytes]) -> bool {
        Spec::of(args).is_ok_and(|spec| spec.accepts(args.len()))
    }

    fn permits(&self, args: Vec<Bytes>) -> bool {
        let Some(client) = self.db.client else { return true };
        Call::find(args).is_ok_and(|call| {
            self.knows_form(&call) && client.user.permit_in(self.edition(), &call).is_ok()
        })
    }

    fn has_safeguards(&self) -> bool {
        self.db.store.has_safeguards()
    }

    fn roll_back(&mut self) {
        if !planted(Bug::StoppedScriptKeepsWrites) {
            self.db.store.roll_back();
        }
        if let Some(drafts) = &mut self.drafts {
            drafts.roll_back();
        }
        self.db.random = self.first_random;
        self.has_written = false;
        self.flushes.clear();
        self.steps = 0;
    }
}
