//! The released functions and types for single commands. The server uses [`Call`] and the flags.

#![allow(missing_docs, reason = "the variants are named after the commands")]

use squall_api::limits::Limits;
use squall_resp::Reply;

use crate::command::prelude::*;
use crate::command::{Batch, Call, Context, Random, Range, Spec, flag};
use crate::store::Store;

/// Looks up the command of a request, ignoring case.
///
/// # Errors
/// The reply for an unknown command or a wrong number of arguments.
pub fn find(arguments: &[Bytes]) -> Result<&'static Spec, Reply> {
    let spec = Spec::of(arguments)?.check_arity(arguments.len())?;
    let parent = Spec::named(&arguments[0]).filter(|parent| parent.kind() == spec.kind());
    Ok(parent.unwrap_or(spec))
}

/// Looks up a command, and runs all checks that need no store. Call it before proposing.
///
/// # Errors
/// The error reply for the client.
pub fn validate(arguments: &[Bytes], limits: &Limits) -> Result<&'static Spec, Reply> {
    let call = Call::find(arguments.to_vec())?;
    call.check_limits(limits)?;
    call.check()?;
    find(arguments)
}

/// Whether a command may make the store larger. Only such commands are refused when it is full.
pub fn may_grow(arguments: &[Bytes]) -> bool {
    Batch::from(vec![arguments.to_vec()]).has(flag::DENYOOM)
}

/// Executes a command of the store. Any other command gets an error reply.
pub fn execute(store: &mut Store, context: &Context, arguments: &[Bytes]) -> Reply {
    let mut engine = squall_script::Engine::default();
    let mut db = Writer::new(store, &mut engine, context, 0);
    let reply = of_the_store(arguments).map_or_else(Reply::from, |call| call.run(&mut db).into());
    store.messages.clear();
    reply
}

/// Executes a command that only reads. Any other command gets an error reply.
pub fn query(store: &Store, context: &Context, arguments: &[Bytes]) -> Reply {
    let db = Reader {
        store,
        database: store.selected(),
        now_ms: context.now_ms,
        protocol: Protocol::Resp2,
        random: Random(context.now_ms),
    };
    of_the_store(arguments).map_or_else(Reply::from, |call| call.query(db).into())
}

fn of_the_store(arguments: &[Bytes]) -> Result<Call, Frame> {
    match Call::find(arguments.to_vec())? {
        call if call.spec.action.local.is_some() => {
            Err(error!("ERR '{}' is not a command of the store", call.spec.word))
        }
        call => Ok(call),
    }
}

/// Which part of a node executes a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The front end.
    Connection(ConnectionCommand),
    /// The store, without changing it.
    Read,
    /// The store, by way of the log.
    Write,
}

macro_rules! connection_commands {
    ($($name:ident)*) => {
        /// Commands that concern the connection or the server, and not the store. Those without
        /// a variant of their own count as `Client`; [`Spec::name`] tells them apart.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ConnectionCommand { $($name),* }

        const NAMES: &[(&str, ConnectionCommand)] =
            &[$((stringify!($name), ConnectionCommand::$name)),*];
    };
}

connection_commands! {
    Auth Changes Client Command Config Discard Echo Exec Hello Info Multi Ping Quit Reset Select
    Slowlog Unwatch Watch
}

impl Spec {
    /// Returns which part of a node executes it.
    pub fn kind(&self) -> Kind {
        if !self.runs_in_store() {
            let named = NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(self.word));
            let command = named.map_or(ConnectionCommand::Client, |(_, command)| *command);
            return Kind::Connection(command);
        }
        if self.action.query.is_some() { Kind::Read } else { Kind::Write }
    }
}

/// A description of a command that reads strings. No function takes or returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read<'a> {
    Get(&'a [u8]),
    Mget(&'a [Bytes]),
    Strlen(&'a [u8]),
    Exists(&'a [Bytes]),
    Type(&'a [u8]),
    Scan { cursor: u64, count: usize, pattern: Option<&'a [u8]>, strings: bool },
    Keys(&'a [u8]),
    DbSize,
    RandomKey,
    Range(Range<'a>),
    Revision,
    Versions(&'a [Bytes]),
    GetVersioned(&'a [u8]),
}

/// A description of a command that writes strings. No function takes or returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write<'a> {
    SetMany { pairs: &'a [Bytes], if_all_absent: bool },
    Append(&'a [u8], &'a [u8]),
    Increment(&'a [u8], i64),
    GetRemove(&'a [u8]),
    Remove(&'a [Bytes]),
    Persist(&'a [u8]),
    Check(u64),
    Clear,
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTEXT: Context = Context { now_ms: 1, value_bytes_max: 100 };

    fn words(line: &'static str) -> Vec<Bytes> {
        line.split(' ').map(Bytes::from).collect()
    }

    #[test]
    fn commands_run_on_a_store() {
        let mut store = Store::new(1);
        assert_eq!(execute(&mut store, &CONTEXT, &words("SET a 1")), Reply::OK);
        assert_eq!(query(&store, &CONTEXT, &words("GET a")), Reply::bulk("1"));
        assert!(query(&store, &CONTEXT, &words("SET a 2")).is_error());
        assert!(execute(&mut store, &CONTEXT, &words("PING")).is_error());
    }

    #[test]
    fn commands_are_found_and_classified() {
        let describe = |line| find(&words(line)).map(|spec| (spec.name(), spec.kind()));
        assert_eq!(describe("get a"), Ok(("get", Kind::Read)));
        assert_eq!(describe("SET a 1"), Ok(("set", Kind::Write)));
        assert_eq!(describe("XINFO GROUPS a"), Ok(("xinfo|groups", Kind::Read)));
        let config = Kind::Connection(ConnectionCommand::Config);
        assert_eq!(describe("CONFIG GET a"), Ok(("config", config)));
        assert!(describe("GET").is_err());
        assert!(may_grow(&words("SET a 1")) && !may_grow(&words("DEL a")));
    }

    #[test]
    fn validation_checks_syntax_and_limits() {
        let limits = Limits { key_bytes_max: 3, ..Limits::DEFAULT };
        assert!(validate(&words("SET a 1"), &limits).is_ok());
        assert!(validate(&words("SET a 1 EX soon"), &limits).is_err());
        assert!(validate(&words("SET long 1"), &limits).is_err());
    }
}
