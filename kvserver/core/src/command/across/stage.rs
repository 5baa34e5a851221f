//! Runs a script whose keys are in several partitions, at the client's node.
//!
//! A *stage* is an interpreter and a store without keys. It checks each of the script's calls as a
//! partition would, and passes the call to the drafts. The logs get only the script's writes.
//!
//! The node's own replicas may lag. So each run begins with a *briefing* by the transaction's home,
//! which has the current users, settings and functions, and the script's text.

use squall_api::features::CROSS_PARTITION;
use squall_raft_core::bugs::{Bug, planted};
use squall_script::{Catalog, Engine};

use super::composite::Setup;
use crate::command::prelude::*;
use crate::command::{Batch, Call, Context, Internal, ScriptObserver, acl, flag, script};
use crate::store::Store;

/// Where the calls of a script on a stage run.
pub trait Drafting {
    /// Returns the reply to a call in a database; `None` if the script must end at once.
    fn run(&mut self, command: (u8, &Call), protocol: Protocol) -> Option<Frame>;
    /// Forgets the script's calls so far.
    fn roll_back(&mut self);
}

pub struct Stage {
    store: Store,
    engine: Engine,
    /// The store has some version of the shared state.
    is_briefed: bool,
}

/// What a run depends on, besides the drafts.
pub struct Scene<'a> {
    /// Has the client's settings, and the script as its only call.
    pub batch: Batch,
    pub setup: &'a Setup,
    pub seed: u64,
    /// The store is beyond its limit on memory.
    pub is_full: bool,
    pub observer: &'a dyn ScriptObserver,
}

/// How a run has ended.
pub enum Performance {
    /// The home's piece must get `load`, so that `EVALSHA` finds the script later.
    Done { reply: Frame, load: Option<Call> },
    /// Another partition may have the script; see [`Batch::has_sought_scripts`].
    UnknownScript,
    /// It needs more than [`Batch::trial_steps`].
    Postponed,
}

impl Stage {
    pub fn new(hash_key: u128) -> Self {
        let store = Store::at_level(hash_key, CROSS_PARTITION);
        Self { store, engine: Engine::default(), is_briefed: false }
    }

    /// Returns the read whose reply is the briefing for `script`.
    pub fn briefing_request(&self, script: &Call) -> Call {
        let known = self.is_briefed.then(|| self.store.placement.shared_version.to_string());
        let args = [known.unwrap_or_default().into(), script.spec.name.into()];
        Call::internal(Internal::Brief, args.into_iter().chain([script.args[1].clone()]))
    }

    /// Runs a script. Returns `None` if the briefing is malformed.
    ///
    /// # Blocking
    /// As [`Engine::execute`], and while `drafts` wait.
    pub fn perform(
        &mut self,
        scene: &Scene,
        briefing: &Frame,
        drafts: &mut dyn Drafting,
    ) -> Option<Performance> {
        let Frame::Array(briefing) = briefing else { return None };
        let [Frame::Integer(version), state, text, must_load] = &briefing[..] else { return None };
        if let Frame::Bulk(state) = state
            && !(self.is_briefed && planted(Bug::StageKeepsUsers))
        {
            self.store.set_shared(*version as u64, state, acl::find_commands)?;
            self.is_briefed = true;
        }
        let script = &scene.batch.calls[0];
        let text = match text {
            Frame::Bulk(text) => {
                self.store.scripts.record_use(text);
                Some(text)
            }
            _ if script.script_digest().is_some() && !scene.batch.has_sought_scripts => {
                return Some(Performance::UnknownScript);
            }
            _ => script.spec.has(flag::SCRIPT_TEXT).then(|| &script.args[1]),
        };
        let reply = self.run(scene, drafts);
        // A script that does not compile is not loaded.
        let is_valid = self.store.scripts.stats().scripts > 0;
        self.store.scripts = Catalog::default().with_libraries_of(&self.store.scripts);

        let text = text.filter(|_| is_valid && *must_load == true.into());
        let load = text.map(|text| Call::internal(Internal::Remember, [text.clone()]));
        Some(reply.map_or(Performance::Postponed, |reply| Performance::Done { reply, load }))
    }

    /// Returns `None` if the script has used up the steps of its trial.
    fn run(&mut self, scene: &Scene, drafts: &mut dyn Drafting) -> Option<Frame> {
        let &Scene { ref batch, setup, seed, is_full, observer } = scene;
        let context = Context { now_ms: setup.time_ms, value_bytes_max: setup.value_bytes_max };
        let user = batch.caller.as_ref().map(|caller| self.store.users.resolve(&caller.user));
        let mut db = Writer::new(&mut self.store, &mut self.engine, &context, seed);
        db.begin_batch(batch, user.as_deref(), Some(observer));
        db.is_full = is_full;
        let reply = script::run(&mut db, &batch.calls[0].args, Some(drafts));
        (!db.has_failed_trial).then_some(reply)
    }
}

/// `brief known-version command script` replies with the version of the shared state; that state,
/// unless it is known; the text of the script's digest; and whether the run must be recorded.
pub fn brief(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(|Reader { store, .. }: Reader| {
        let version = store.placement.shared_version;
        let state = (args[1] != version.to_string()).then(|| Bytes::from(store.encode_shared()));
        let text = store.scripts.script_text(&args[3]).filter(|_| args[2].starts_with(b"evalsha"));
        Ok(array![version, state, text, store.scripts.is_changed_by(&args[2], &args[3])])
    })
}

/// `remember text` changes the loaded scripts as an `EVAL` would.
pub fn remember(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(|db: &mut Writer| {
        db.store.scripts.record_use(&args[1]);
        Ok(Frame::OK)
    })
}
