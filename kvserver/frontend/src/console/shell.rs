//! The console's command line. Each line has a connection of its own, without a socket, so this
//! file refuses the commands that need a lasting one, and those that wait: nothing would notice
//! that the user has left.

use bytes::Bytes;
use squall_kvserver_core::command::prelude::is;
use squall_kvserver_core::command::{Call, flag};
use squall_resp::{Frame, Protocol, error, split_inline};

use super::{ConsoleRequest, first_reply};

/// Commands by their names in the table, and why they cannot work here.
const REFUSED: [(&str, &str); 5] = [
    (
        "multi exec discard watch unwatch",
        "a transaction needs a lasting connection; use EVAL, or a Redis client",
    ),
    (
        "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe monitor sync psync \
         export",
        "the console cannot receive a stream of messages; use a Redis client",
    ),
    ("auth hello reset quit", "the console signs in by itself; sign out to change the user"),
    (
        "client|reply client|tracking client|caching client|setname client|setinfo \
         client|no-touch client|no-evict client|capa client|import-source script|debug readonly \
         readwrite asking replconf",
        "it changes the connection, and each line has a new one; use a Redis client",
    ),
    ("wait waitaof debug|sleep", WAITS),
];
const WAITS: &str = "it may wait for long; use a form that does not block, or a Redis client";

/// Of the commands for operators and those that Redis calls dangerous, the ones that need no
/// confirmation. A new command needs one until it is listed here.
const HARMLESS: &str = "acl|dryrun acl|getuser acl|list acl|usage acl|users client|list \
    commandlog|get commandlog|len config|get debug|help debug|object hotkeys|get info lastsave \
    latency|doctor latency|graph latency|histogram latency|history latency|latest module|list role \
    slowlog|get slowlog|len sort sort_ro";
/// These lack the flags, and yet break applications.
const ALSO_DANGEROUS: &str = "function|delete function|flush function|restore script|flush";

/// What has become of a line.
pub enum LineOutcome {
    /// The reply is in RESP3, and may be an error.
    Ran(Frame),
    /// It has not run. The value is the name of the dangerous command.
    NeedsConfirmation(&'static str),
}

/// Whether the user has agreed to run a line even if it is dangerous.
#[derive(Clone, Copy, Default, PartialEq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Consent {
    #[default]
    Missing,
    Given,
}

impl ConsoleRequest<'_> {
    /// Runs a line with Redis's quoting. Fails if it cannot run in the console.
    pub fn run_line(
        &self,
        database: u8,
        line: &str,
        consent: Consent,
    ) -> Result<LineOutcome, Frame> {
        let args = split_inline(line.as_bytes())
            .ok_or_else(|| error!("ERR a quote is not closed, or no space follows it"))?;
        if args.is_empty() {
            return Err(error!("ERR the line has no command"));
        }
        let call = match Call::find(args) {
            Ok(call) => call,
            Err(error) => return Ok(LineOutcome::Ran(error)),
        };
        let name = call.spec.name();
        if let Some(reason) = refusal(&call) {
            let name = name.replace('|', " ").to_uppercase();
            return Err(error!("ERR the console does not run {name}: {reason}"));
        }
        if consent == Consent::Missing
            && is_dangerous(&call)
            && self.authenticate()?.permit(&call).is_ok()
        {
            return Ok(LineOutcome::NeedsConfirmation(name));
        }
        if consent == Consent::Given {
            let (user, peer) = (self.user.escape_debug(), self.addresses.peer);
            log::info!("user \"{user}\" at {peer} requests in the console: {name}");
        }
        let output = self.exchange(database, [&call.args[..]], None, |connection| {
            connection.protocol = Protocol::Resp3;
        })?;
        first_reply(output).map(LineOutcome::Ran)
    }
}

fn is_listed(call: &Call, names: &str) -> bool {
    names.split(' ').any(|name| name == call.spec.name())
}

fn has_option(args: &[Bytes], option: &str) -> bool {
    args.iter().skip(1).any(|argument| is(argument, option))
}

fn refusal(call: &Call) -> Option<&'static str> {
    if let Some((_, reason)) = REFUSED.iter().find(|(names, _)| is_listed(call, names)) {
        return Some(reason);
    }
    // Its options come in pairs, after the revision.
    let awaits_changes = call.spec.name() == "changes"
        && call.args.iter().skip(2).step_by(2).any(|option| is(option, "BLOCK"));
    (call.may_block() || awaits_changes).then_some(WAITS)
}

fn is_dangerous(call: &Call) -> bool {
    match call.spec.name() {
        "acl|log" => has_option(&call.args, "RESET"),
        _ if is_listed(call, HARMLESS) => false,
        _ => call.spec.has(flag::ADMIN | flag::DANGEROUS) || is_listed(call, ALSO_DANGEROUS),
    }
}

#[cfg(test)]
mod tests {
    use squall_kvserver_core::command::Spec;

    use super::*;

    fn call(line: &str) -> Call {
        Call::find(split_inline(line.as_bytes()).unwrap()).unwrap()
    }

    #[test]
    fn listed_names_are_commands() {
        let lists = REFUSED.iter().map(|(names, _)| *names).chain([HARMLESS, ALSO_DANGEROUS]);
        for name in lists.flat_map(|names| names.split(' ')) {
            assert!(Spec::with_full_name(name.as_bytes()).is_some(), "{name}");
        }
    }

    #[test]
    fn commands_that_wait_or_keep_state_are_refused() {
        for line in ["Multi", "blpop k 0", "xread block 0 streams k $", "changes 0 block 1"] {
            assert!(refusal(&call(line)).is_some(), "{line}");
        }
        for line in ["lpop k", "xread streams block 0", "changes 0 key block", "client id"] {
            assert_eq!(refusal(&call(line)), None, "{line}");
        }
    }

    #[test]
    fn dangerous_commands_differ_from_reports() {
        for line in ["flushall", "keys *", "config set a b", "acl log reset", "function flush"] {
            assert!(is_dangerous(&call(line)), "{line}");
        }
        for line in ["get flushall", "info", "config get a", "acl log", "client list"] {
            assert!(!is_dangerous(&call(line)), "{line}");
        }
    }
}
