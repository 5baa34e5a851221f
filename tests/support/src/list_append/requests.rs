//! Turns a transaction into Redis commands, and parses the replies. The generator calls it.

use super::Form;
use super::history::{Lists, Operation, keys_of};

/// Runs each argument as a command.
const SCRIPT: &str = "local replies = {} for index, line in ipairs(ARGV) do local words = {} \
                      for word in line:gmatch('%S+') do words[#words + 1] = word end \
                      replies[index] = redis.call(unpack(words)) end return replies";
/// The codes with which a fault refuses a request; see docs/commands.md.
const UNAVAILABLE: [&str; 4] = ["CLUSTERDOWN", "TRYAGAIN", "DISKFULL", "LOADING"];

/// A command's name and arguments.
pub type Command = Vec<String>;

/// A RESP2 reply. A status and a bulk string are both a `Text`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names say it")]
pub enum Reply {
    Nil,
    Integer(i64),
    Text(String),
    Error(String),
    Array(Vec<Reply>),
}

/// One connection to a Redis port. It must not reconnect, because that would end a `WATCH`.
pub trait Connection {
    /// Sends a pipeline, and returns a reply for each command, or `None` after an I/O error.
    fn exchange(&mut self, commands: &[Command]) -> Option<Vec<Reply>>;
}

#[derive(Debug)]
pub(super) enum Failure {
    /// A watched key has changed.
    Aborted,
    /// A fault has kept the transaction from running.
    Unavailable,
    Uncertain,
    /// A correct cluster never gives this reply.
    Invalid(Reply),
}

/// Runs a transaction, and stores the results in its reads.
pub(super) fn send(
    connection: &mut dyn Connection,
    form: Form,
    operations: &mut [Operation],
) -> Result<(), Failure> {
    match form {
        Form::Single => pipeline(connection, operations),
        Form::Mget => {
            call(connection, &[mget(operations)]).and_then(|reply| store_all(operations, reply))
        }
        Form::ReadingMulti | Form::WritingMulti => multi(connection, operations),
        Form::WatchedMset => watched_mset(connection, operations),
        Form::DeclaredScript | Form::UndeclaredScript => {
            call(connection, &[script(form, operations)])
                .and_then(|reply| store_all(operations, reply))
        }
        Form::ScriptInMulti => {
            let (first, rest) = operations.split_at_mut(1);
            let mut replies =
                items(exec(connection, vec![single(&first[0]), script(form, rest)])?, 2)?;
            store_all(rest, replies.remove(1))?;
            store_all(first, Reply::Array(replies))
        }
    }
}

/// Sends one command for each operation, without a transaction.
pub(super) fn pipeline(
    connection: &mut dyn Connection,
    operations: &mut [Operation],
) -> Result<(), Failure> {
    let replies = exchange(connection, &Vec::from_iter(operations.iter().map(single)))?;
    store_all(operations, Reply::Array(replies))
}

fn multi(connection: &mut dyn Connection, operations: &mut [Operation]) -> Result<(), Failure> {
    let reads_text = |each: &Operation| matches!(each, Operation::Read(key, _) if is_text(key));
    let groups = Vec::from_iter(operations.chunk_by_mut(|a, b| reads_text(a) && reads_text(b)));
    let commands = groups.iter().map(|group| match &**group {
        [operation] => single(operation),
        reads => mget(reads),
    });
    let replies = items(exec(connection, commands.collect())?, groups.len())?;
    groups.into_iter().zip(replies).try_for_each(|(group, reply)| match group {
        [operation] => store(operation, reply),
        reads => store_all(reads, reply),
    })
}

/// The operations are a read of each key, followed by appends.
fn watched_mset(
    connection: &mut dyn Connection,
    operations: &mut [Operation],
) -> Result<(), Failure> {
    let (reads, appends) = operations.split_at_mut(keys_of(&*operations).len());
    let watch = words(["WATCH"].into_iter().chain(reads.iter().map(Operation::key)));
    call(connection, &[watch]).and_then(|_| pipeline(connection, reads)).map_err(without_effect)?;
    let mut lists = Lists::new();
    for operation in reads.iter().chain(&*appends) {
        let list = lists.entry(operation.key().into()).or_default();
        match operation {
            Operation::Read(_, seen) => list.extend(seen),
            Operation::Append(_, number) => list.push(*number),
        }
    }
    let mut mset = words(["MSET"]);
    mset.extend(keys_of(&*appends).into_iter().flat_map(|key| [key.into(), text(&lists[key])]));
    match exec(connection, vec![mset])? {
        Reply::Nil => Err(Failure::Aborted),
        Reply::Array(replies) if replies == [Reply::Text("OK".into())] => Ok(()),
        reply => Err(Failure::Invalid(reply)),
    }
}

fn script(form: Form, operations: &[Operation]) -> Command {
    let declared = operations.iter().map(Operation::key).filter(|_| form == Form::DeclaredScript);
    let keys = words(declared);
    let lines = operations.iter().map(|operation| single(operation).join(" ")).collect();
    [words(["EVAL", SCRIPT, &keys.len().to_string()]), keys, lines].concat()
}

fn is_text(key: &str) -> bool {
    key.starts_with("text")
}

fn text(list: &[u64]) -> String {
    list.iter().map(|number| format!("{number},")).collect()
}

fn words<'a>(words: impl IntoIterator<Item = &'a str>) -> Command {
    words.into_iter().map(str::to_owned).collect()
}

fn single(operation: &Operation) -> Command {
    match operation {
        Operation::Append(key, number) if is_text(key) => words(["APPEND", key, &text(&[*number])]),
        Operation::Append(key, number) => words(["RPUSH", key, &number.to_string()]),
        Operation::Read(key, _) if is_text(key) => words(["GET", key]),
        Operation::Read(key, _) => words(["LRANGE", key, "0", "-1"]),
    }
}

fn mget(reads: &[Operation]) -> Command {
    words(["MGET"].into_iter().chain(reads.iter().map(Operation::key)))
}

fn exec(connection: &mut dyn Connection, commands: Vec<Command>) -> Result<Reply, Failure> {
    call(connection, &[vec![words(["MULTI"])], commands, vec![words(["EXEC"])]].concat())
}

/// Returns the reply to the last command.
fn call(connection: &mut dyn Connection, commands: &[Command]) -> Result<Reply, Failure> {
    Ok(exchange(connection, commands)?.pop().expect("each command has a reply"))
}

/// Fails with the first error, which is the cause of a later `EXECABORT`.
fn exchange(connection: &mut dyn Connection, commands: &[Command]) -> Result<Vec<Reply>, Failure> {
    let classify = |reply| match &reply {
        Reply::Error(text) => Err(match code(text) {
            _ if text.contains("unlike its draft") => Failure::Invalid(reply),
            "UNCERTAIN" => Failure::Uncertain,
            code if UNAVAILABLE.contains(&code) => Failure::Unavailable,
            _ if text.contains("too long to have been kept") => Failure::Uncertain,
            _ if text.contains("needs feature level") => Failure::Unavailable,
            _ => Failure::Invalid(reply),
        }),
        _ => Ok(reply),
    };
    connection.exchange(commands).ok_or(Failure::Uncertain)?.into_iter().map(classify).collect()
}

fn code(error: &str) -> &str {
    let cause = error.trim_start_matches("EXECABORT Transaction discarded because of: ");
    cause.split(' ').next().unwrap_or_default()
}

/// Adapts the failure of a request that writes nothing.
fn without_effect(failure: Failure) -> Failure {
    if matches!(failure, Failure::Uncertain) { Failure::Unavailable } else { failure }
}

/// Rejects an error within the array, because the other commands have run.
fn items(reply: Reply, count: usize) -> Result<Vec<Reply>, Failure> {
    let is_error = |item: &Reply| matches!(item, Reply::Error(_));
    match reply {
        Reply::Array(items) if items.len() == count && !items.iter().any(is_error) => Ok(items),
        reply => Err(Failure::Invalid(reply)),
    }
}

fn store_all(operations: &mut [Operation], reply: Reply) -> Result<(), Failure> {
    let replies = items(reply, operations.len())?;
    operations.iter_mut().zip(replies).try_for_each(|(operation, reply)| store(operation, reply))
}

fn store(operation: &mut Operation, reply: Reply) -> Result<(), Failure> {
    match operation {
        Operation::Read(_, list) => *list = numbers(&reply).ok_or(Failure::Invalid(reply))?,
        Operation::Append(..) if matches!(reply, Reply::Integer(1..)) => {}
        Operation::Append(..) => return Err(Failure::Invalid(reply)),
    }
    Ok(())
}

fn numbers(reply: &Reply) -> Option<Vec<u64>> {
    let number = |item: &Reply| if let Reply::Text(word) = item { word.parse().ok() } else { None };
    match reply {
        Reply::Nil => Some(Vec::new()),
        Reply::Text(text) => text.split_terminator(',').map(|word| word.parse().ok()).collect(),
        Reply::Array(items) => items.iter().map(number).collect(),
        Reply::Integer(_) | Reply::Error(_) => None,
    }
}
