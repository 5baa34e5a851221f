//! Runs a fixed script on the fuzzer's arguments.

use std::cell::RefCell;

use bytes::Bytes;
use squall_resp::{Frame, Protocol};
use squall_script::{Catalog, Engine, Flags, Host, Limits, Run};

/// Low enough that a run which exceeds libFuzzer's limits has escaped these.
const LIMITS: Limits = Limits { steps_max: 2_000_000, memory_bytes_max: 16 << 20 };

struct NoStore;

impl Host for NoStore {
    fn call(&mut self, _: Vec<Bytes>, _: Protocol, _: bool) -> Frame {
        Frame::Nil
    }

    fn take_steps(&mut self) -> u64 {
        0
    }

    fn admit(&mut self, _: Flags) -> Result<(), Frame> {
        Ok(())
    }

    fn is_command(&self, _: &[u8]) -> bool {
        false
    }

    fn roll_back(&mut self) {}
}

thread_local!(static STATE: RefCell<(Engine, Catalog)> = RefCell::default());

/// Runs `script` with `arguments` as `ARGV`. The script reports a wrong result by returning `true`.
pub fn run<'a>(script: &'static str, arguments: impl IntoIterator<Item = &'a [u8]>) {
    let head = ["EVAL", script, "0"].map(Bytes::from).into_iter();
    let command = Vec::from_iter(head.chain(arguments.into_iter().map(Bytes::copy_from_slice)));
    let run = Run { seed: 1, protocol: Protocol::Resp2, limits: LIMITS };
    let reply = STATE
        .with_borrow_mut(|(engine, catalog)| engine.execute(catalog, &mut NoStore, run, &command));
    assert!(!matches!(reply, Frame::Integer(1) | Frame::Boolean(true)), "a wrong result");
}
