//! Redis's Lua scripts and functions, with the same result on every replica.
//!
//! The reply and the calls of a run depend only on the command, the [`Catalog`], the [`Run`] and
//! the replies of the [`Host`]. They do not depend on what the [`Engine`] has run before.
//! `docs/scripts.md` lists the exceptions and the differences from Redis.
//!
//! ```
//! use bytes::Bytes;
//! use squall_resp::{Frame, Protocol};
//! use squall_script::{Catalog, Engine, Flags, Host, Limits, Run};
//!
//! struct Pong;
//!
//! impl Host for Pong {
//!     fn call(&mut self, _: Vec<Bytes>, _: Protocol, _: bool) -> Frame { Frame::status("PONG") }
//!     fn take_steps(&mut self) -> u64 { 0 }
//!     fn admit(&mut self, _: Flags) -> Result<(), Frame> { Ok(()) }
//!     fn is_command(&self, _: &[u8]) -> bool { true }
//!     fn roll_back(&mut self) {}
//! }
//!
//! let run = Run { seed: 7, protocol: Protocol::Resp2, limits: Limits::DEFAULT };
//! let command = ["EVAL", "return redis.call('PING')", "0"].map(Bytes::from);
//! let reply = Engine::default().execute(&mut Catalog::default(), &mut Pong, run, &command);
//! assert_eq!(reply, Frame::status("PONG"));
//! ```

// A run descends through these modules:
//
// engine       the commands; `catalog` has the state that they change
// runner       the choice of an interpreter, and repeats
// interpreter  one Lua state; `compiler` and `guard/` prepare the user's code for it
// root         the coroutine in which its runs take place
// loaded       the results of top levels that it keeps
// library/     what that code can call, with `lua/`; `native` is their base
// meter        steps and memory
//
// Read `dialect.rs` before changing any of them.

#![forbid(unsafe_code)]

mod bytecode;
mod catalog;
mod codec;
mod compiler;
mod convert;
mod dialect;
mod dump;
mod engine;
mod guard;
mod host_call;
mod instruction;
mod interpreter;
mod library;
mod loaded;
mod meter;
mod native;
mod numerals;
mod query;
mod root;
mod runner;
mod shebang;
mod snapshot;

use bytes::Bytes;
use squall_resp::{Frame, Protocol};

pub use catalog::{Catalog, CatalogStats};
pub use engine::Engine;

/// The stack that [`Engine::execute`] needs in the worst case, also in debug builds.
pub const STACK_BYTES_MIN: usize = 8 << 20;

/// The store, during one run.
pub trait Host {
    /// Runs the command of `redis.call`. `arguments` is not empty.
    ///
    /// The host produces the errors for an unknown command, a wrong arity, a command that scripts
    /// may not use, and a write when `read_only`. `protocol` is that of `redis.setresp`. The reply
    /// may have the types of RESP3 in both protocols.
    fn call(&mut self, arguments: Vec<Bytes>, protocol: Protocol, read_only: bool) -> Frame;

    /// Returns the cost of the calls since the last time, equal on all replicas.
    /// A step is about 4 ns.
    fn take_steps(&mut self) -> u64;

    /// Decides whether the script may start. A run calls it once.
    ///
    /// # Errors
    ///
    /// The reply to a refused script.
    fn admit(&mut self, flags: Flags) -> Result<(), Frame>;

    /// Whether a command has this name, in any case.
    fn is_command(&self, name: &[u8]) -> bool;

    /// Whether a known command has a valid number of arguments, for `redis.acl_check_cmd`.
    fn fits_arity(&self, _command: &[Bytes]) -> bool {
        true
    }

    /// Whether the script's user may run this command, for `redis.acl_check_cmd`.
    fn permits(&self, _command: Vec<Bytes>) -> bool {
        true
    }

    /// Whether all replicas follow the rules of feature level 6. Among other things, scripts then
    /// follow Redis 8 and have Valkey's names, and `FUNCTION RESTORE` reads later payloads.
    /// Without them, a result can depend on the addresses of keys and on the C library.
    fn has_safeguards(&self) -> bool {
        false
    }

    /// Undoes everything since [`Host::admit`], also `SELECT` and the use of random numbers.
    ///
    /// The run may start again afterwards, on some replicas only, and may roll back again.
    fn roll_back(&mut self);
}

/// What a script or function declares about itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    /// The script starts with `#!`. Always true for functions.
    pub has_shebang: bool,
    /// The flag `no-writes`.
    pub no_writes: bool,
    /// The flag `allow-oom`.
    pub allow_oom: bool,
}

/// The bounds of one run. All replicas must use the same.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The setting `script-steps-max`. A step is a Lua instruction or a similar amount of work.
    pub steps_max: u64,
    /// The setting `script-memory-max`. It bounds the Lua heap and, separately, the reply.
    pub memory_bytes_max: u64,
}

impl Limits {
    /// 3 to 20 s of an endless loop, depending on its body, and 1 GiB.
    pub const DEFAULT: Limits = Limits { steps_max: 1_000_000_000, memory_bytes_max: 1 << 30 };
}

/// The inputs of a run other than its command.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// Seeds `math.random`.
    pub seed: u64,
    /// The client's protocol. The reply is a [`Frame`], which has a form in both.
    pub protocol: Protocol,
    /// A run that exceeds them is rolled back.
    pub limits: Limits,
}

/// A value, or the error reply.
type Outcome<T = Frame> = Result<T, Frame>;

/// Whether `argument` is the keyword `word`, in any case.
fn is_keyword(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// Makes a user's bytes fit for a status or an error.
fn one_line(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(['\r', '\n'], " ")
}
