//! A store outside any cluster, in which `kvctl import` tries its input and replays append-only
//! files.

use std::io::{self, Write};
use std::path::PathBuf;

use bytes::Bytes;
use squall_api::limits::Limits;
use squall_client::kvctl::ScratchStore;
use squall_kvserver_core::command::prelude::{Writer, database_index};
use squall_kvserver_core::command::{Call, Context, flag};
use squall_kvserver_core::store::export::Content;
use squall_kvserver_core::store::{ColdRule, Store};
use squall_rdb::Format;
use squall_resp::Frame;
use squall_script::{Engine, STACK_BYTES_MIN};

use crate::cold_load::Spiller;

/// Returns an empty store that follows the rules of a feature level, at least 5. Its time stays at
/// `now_ms`, a Unix time.
pub fn scratch_store(level: u32, limits: Limits, now_ms: u64) -> Box<dyn ScratchStore> {
    let mut store = Store::at_level(0, level.max(squall_api::features::USERS));
    store.enable_tier(ColdRule::WORTHWHILE);
    let (spiller, temp_dir) = (Spiller::default(), std::env::temp_dir());
    Box::new(Scratch { store, spiller, temp_dir, engine: Engine::default(), limits, now_ms })
}

struct Scratch {
    store: Store,
    spiller: Spiller,
    temp_dir: PathBuf,
    engine: Engine,
    limits: Limits,
    now_ms: u64,
}

impl Scratch {
    fn run(&mut self, database: u64, command: &[Bytes]) -> Result<Frame, Frame> {
        let call = Call::find(command.to_vec())?;
        call.check_limits(&self.limits)?;
        self.store.select(database_index(database.to_string().as_bytes())?);
        let context = Context { now_ms: self.now_ms, value_bytes_max: self.limits.value_bytes_max };
        let db = &mut Writer::new(&mut self.store, &mut self.engine, &context, 0);
        if !call.spec.has(flag::LUA) {
            return Ok(call.run(db));
        }
        // The caller's stack may be too small for Lua.
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(2 * STACK_BYTES_MIN);
            let thread = thread.spawn_scoped(scope, || call.run(db));
            let reply = thread.ok().and_then(|thread| thread.join().ok());
            reply.ok_or(Frame::error("ERR the thread for scripts failed"))
        })
    }
}

impl ScratchStore for Scratch {
    fn execute(&mut self, database: u64, command: &[Bytes]) -> Result<(), String> {
        let reply = self.run(database, command).unwrap_or_else(|error| error);
        self.store.discard_output();
        self.store.free_cleared();
        let tidied = self.spiller.tidy(&mut self.store, &self.temp_dir);
        tidied
            .map_err(|error| format!("a temporary file in {}: {error}", self.temp_dir.display()))?;
        if let Frame::Error(text) = reply { Err(text.to_string()) } else { Ok(()) }
    }

    fn bytes(&self) -> u64 {
        self.store.bytes()
    }

    fn export(&mut self, out: &mut dyn Write) -> io::Result<()> {
        const STEP_KEYS: usize = 4096;
        while self.store.release_expiries(STEP_KEYS, self.now_ms).is_some() {
            self.store.discard_output();
        }
        let view = self.store.export_view(self.now_ms);
        view.write_rdb(Content::Everything, Format::Redis74, out).map(drop)
    }
}
