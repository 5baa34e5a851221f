//! Tests of the engine through its public interface, against a host that records calls.

mod catalog;
mod determinism;
mod libraries;
mod limits;
mod log_lines;
mod replies;
mod rules;
mod shortcuts;
mod stops;
mod valkey;

use bytes::Bytes;
use squall_resp::{Frame, Protocol};
use squall_script::{Catalog, Engine, Flags, Host, Limits, Run};

#[derive(Default)]
struct Recorder {
    calls: Vec<Vec<Bytes>>,
    rollbacks: usize,
    /// The calls that the last rollback has undone.
    rolled_back: Vec<Vec<Bytes>>,
    steps: u64,
    is_full: bool,
    has_safeguards: bool,
}

impl Host for Recorder {
    fn call(&mut self, arguments: Vec<Bytes>, _: Protocol, read_only: bool) -> Frame {
        self.calls.push(arguments.clone());
        match &arguments[0][..] {
            b"set" if read_only => Frame::error("ERR read-only"),
            b"set" => Frame::OK,
            b"map" => Frame::fields([("score", Frame::Double(1.5))]),
            b"slow" => {
                self.steps = u64::MAX;
                Frame::Nil
            }
            _ => Frame::bulks(&arguments[1..]),
        }
    }

    fn take_steps(&mut self) -> u64 {
        std::mem::take(&mut self.steps)
    }

    fn admit(&mut self, flags: Flags) -> Result<(), Frame> {
        self.calls.clear();
        if self.is_full && !flags.allow_oom { Err(Frame::error("OOM full")) } else { Ok(()) }
    }

    fn is_command(&self, name: &[u8]) -> bool {
        name == b"set"
    }

    fn has_safeguards(&self) -> bool {
        self.has_safeguards
    }

    fn roll_back(&mut self) {
        self.rolled_back = std::mem::take(&mut self.calls);
        self.rollbacks += 1;
    }
}

struct Replica {
    engine: Engine,
    catalog: Catalog,
    host: Recorder,
    run: Run,
}

impl Replica {
    fn new() -> Self {
        Self::with_limits(Limits::DEFAULT)
    }

    fn with_limits(limits: Limits) -> Self {
        let run = Run { seed: 1, protocol: Protocol::Resp2, limits };
        Self {
            engine: Engine::default(),
            catalog: Catalog::default(),
            host: Recorder { has_safeguards: true, ..Recorder::default() },
            run,
        }
    }

    fn execute(&mut self, words: &[impl AsRef<[u8]>]) -> Frame {
        let arguments: Vec<_> =
            words.iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
        self.engine.execute(&mut self.catalog, &mut self.host, self.run, &arguments)
    }

    fn eval(&mut self, script: &str) -> Frame {
        self.execute(&["EVAL", script, "0"])
    }

    #[track_caller]
    fn fails(&mut self, script: &str, part: &str) {
        let reply = self.eval(script);
        assert!(matches!(&reply, Frame::Error(text) if text.contains(part)), "{script}: {reply:?}");
    }
}

#[test]
fn engine_and_catalog_can_be_shared_between_threads() {
    fn check<T: Send + Sync>() {}
    check::<(Engine, Catalog)>();
}
