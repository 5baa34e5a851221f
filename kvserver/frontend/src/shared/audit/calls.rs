//! Decides which commands get a line, and which of their arguments it shows.
//!
//! A password can be anywhere in a mistyped command. So an operator's command shows its arguments
//! only after the node has accepted them, and any other command of the connection shows none.

use std::slice;
use std::time::{Duration, UNIX_EPOCH};

use squall_kvserver_core::command::acl::reads_prefix;
use squall_kvserver_core::command::prelude::{database_index, glob, is};
use squall_kvserver_core::command::{Call, Local, Reach, ScriptFlush, flag, migrate};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::DATABASES;
use squall_resp::Frame;

use super::AuditLog;
use super::line::{Actor, Event, Line, Outcome, TEXT_BYTES_MAX, Within, printable};
use crate::shared::monitor_line::{REDACTED, redacted};

/// The limits of a line's lists. All rules of a user fit.
const ARGUMENTS_BYTES_MAX: usize = 24 << 10;
const KEYS_BYTES_MAX: usize = 4 << 10;
/// What an item adds to a list besides its text.
const ITEM_BYTES: usize = 3;

/// The sender of calls.
pub struct Requester<'a> {
    /// The user that `audit_users` may choose.
    pub user: Option<&'a [u8]>,
    /// Called only for a line: most calls get none.
    pub actor: &'a dyn Fn() -> Actor,
    /// Whether each of its writes gets a line.
    pub logs_writes: bool,
    /// The database of the first call.
    pub database: u8,
    pub within: Option<Within>,
    /// The error replies that are known to come from the node; see [`Outcome::of_call`].
    pub failures: &'a [Frame],
}

/// Returns the event of a call that gets a line whichever user sends it.
fn event_of(call: &Call) -> Option<Event> {
    Some(match call.spec.name {
        "flushall" | "flushdb" | "swapdb" => Event::Flush,
        "acl|setuser" | "acl|deluser" => Event::Users,
        "config|set" => Event::Settings,
        "export" | "migrate" | "sync" => Event::Export,
        "acl|log" if call.args.get(2).is_some_and(|word| is(word, "RESET")) => Event::Admin,
        "bgrewriteaof" | "bgsave" | "client|kill" | "client|pause" | "client|unblock"
        | "client|unpause" | "commandlog|reset" | "config|resetstat" | "debug|populate"
        | "failover" | "function|delete" | "function|flush" | "function|kill" | "function|load"
        | "function|restore" | "hotkeys|reset" | "latency|reset" | "monitor" | "replicaof"
        | "save" | "script|flush" | "script|kill" | "shutdown" | "slaveof" | "slowlog|reset" => {
            Event::Admin
        }
        _ => return None,
    })
}

impl AuditLog {
    /// Adds the lines of calls that have ended.
    ///
    /// # Blocking
    /// As [`Self::add`].
    pub fn add_calls<'c>(
        &self,
        requester: &Requester,
        calls: impl IntoIterator<Item = (&'c Call, &'c Frame)>,
    ) {
        self.visit(requester, &mut calls.into_iter().map(|(call, reply)| (call, Some(reply))));
    }

    /// Adds a line for each flush among calls that are about to run. A flush can take effect
    /// although this node crashes before it has the reply.
    ///
    /// # Blocking
    /// As [`Self::add`].
    pub fn announce_flushes(&self, requester: &Requester, calls: &[Call]) {
        if calls.iter().flat_map(Call::all).any(|call| event_of(call) == Some(Event::Flush)) {
            self.visit(requester, &mut calls.iter().map(|call| (call, None)));
        }
    }

    /// Adds the line of an export that is about to send data. The transfer may stall, and this node
    /// may crash before its end.
    pub(crate) fn announce_export(&self, requester: &Requester, call: &Call) {
        let line = Line::new(Event::Export, (requester.actor)(), Outcome::Started);
        self.add(self.with_call(line, requester.database, call));
    }

    /// Adds the lines of the calls of a transaction that has ended with `reply`.
    pub(crate) fn add_transaction(
        &self,
        requester: &Requester,
        calls: &[Call],
        reply: &Frame,
        is_omitted: &dyn Fn(usize) -> bool,
    ) {
        let requester = &Requester { within: Some(Within::Transaction), ..*requester };
        let each = paced(calls.iter().enumerate());
        match reply {
            Frame::Array(replies) => {
                let kept = each.zip(replies).filter(|((at, _), _)| !is_omitted(*at));
                self.add_calls(requester, kept.map(|((_, call), reply)| (call, reply)));
            }
            _ => {
                let aborted = Frame::error("EXECABORT a watched key has changed");
                let failure = if reply.is_error() { reply } else { &aborted };
                let requester = &Requester { failures: slice::from_ref(failure), ..*requester };
                self.add_calls(requester, each.map(|(_, call)| (call, failure)));
            }
        }
    }

    /// A call without a reply is about to run.
    fn visit(
        &self,
        requester: &Requester,
        calls: &mut dyn Iterator<Item = (&Call, Option<&Frame>)>,
    ) {
        let is_chosen = requester.user.is_some_and(|user| matches(&self.settings.users, user));
        let mut database = requester.database;
        for (call, reply) in calls {
            if call.is_transaction() {
                let inner =
                    &Requester { database, within: Some(Within::Transaction), ..*requester };
                match reply {
                    Some(reply) => self.add_transaction(inner, &call.inner, reply, &|_| false),
                    None => self.announce_flushes(inner, &call.inner),
                }
                continue;
            }
            if call.spec.action.reach == Reach::Select {
                database = call.args.last().and_then(|index| index_of(index)).unwrap_or(database);
            }
            let outcome_of = |reply| Outcome::of_call(call, reply, requester.failures);
            let (event, outcome) = match (event_of(call), reply) {
                (Some(Event::Flush), None) => (Event::Flush, Outcome::Started),
                (Some(event), Some(reply)) => (event, outcome_of(reply)),
                // Logins have their own lines.
                _ if call.spec.has(flag::NO_AUTH) => continue,
                (None, Some(reply)) if is_chosen || self.has_chosen_key(call) => {
                    (Event::Command, outcome_of(reply))
                }
                (None, Some(reply)) if requester.logs_writes && writes(call) => {
                    (Event::Write, outcome_of(reply))
                }
                _ => continue,
            };
            let line = Line::new(event, (requester.actor)(), outcome);
            self.add(self.with_call(Line { within: requester.within, ..line }, database, call));
        }
    }

    fn has_chosen_key(&self, call: &Call) -> bool {
        let patterns = &self.settings.keys;
        !patterns.is_empty()
            && (paced(call.keys()).any(|key| matches(patterns, key))
                || reads_prefix(call, &|prefix| patterns.iter().any(|it| may_begin(it, prefix))))
    }

    /// Adds the line of a call that was not admitted.
    pub(crate) fn add_refusal(&self, requester: &Requester, call: &Call, code: &str) {
        let line = Line::new(Event::Refusal, (requester.actor)(), Outcome::Refused(code.into()));
        let line = Line { within: requester.within, ..line };
        self.add(self.with_call(line, requester.database, call));
    }

    /// Adds the line of a script's call that the user may not make. It does not wait.
    pub(in crate::shared) fn add_script_denial(&self, actor: Actor, database: u8, call: &Call) {
        let line = Line::new(Event::Refusal, actor, Outcome::Refused("NOPERM".into()));
        let line = Line { within: Some(Within::Script), ..line };
        self.add_without_wait(self.with_call(line, database, call));
    }

    /// Adds the line of a script's flush, with the time of its entry. It does not wait; see
    /// [`Self::write_script_flushes`].
    ///
    /// Every replica adds one, because the client's node may lack the partition, or may crash.
    pub(in crate::shared) fn add_script_flush(&self, flush: &ScriptFlush, actor: Actor) {
        let time = UNIX_EPOCH + Duration::from_millis(flush.unix_ms);
        // A start replays entries that have their lines. No client of this run has sent those.
        if actor.host.is_none() && time.elapsed().is_ok_and(|age| age > self.opened_at.elapsed()) {
            return;
        }
        let outcome = if flush.is_draft { Outcome::Started } else { Outcome::Ok };
        let line = Line::new(Event::Flush, actor, outcome);
        let line = Line { time, within: Some(Within::Script), ..line };
        self.add_without_wait(self.with_call(line, flush.database, flush.call));
        self.note_script_flush();
    }

    /// Adds to `line` what it may show of `call`.
    fn with_call(&self, mut line: Line, database: u8, call: &Call) -> Line {
        line.command = Some(call.spec.name);
        // The search for the keys of a malformed `MIGRATE` can find its password.
        if matches!(line.outcome, Outcome::Ok | Outcome::Started) || !call.spec.is(Local::Migrate) {
            // The chosen keys come first, so that a long list cannot hide them.
            let is_chosen = |key: &&[u8]| matches(&self.settings.keys, key);
            let keys = || keys_without_passwords(call);
            let ordered = keys().filter(is_chosen).chain(keys().filter(|key| !is_chosen(key)));
            line.keys = list(ordered, KEYS_BYTES_MAX);
        }
        line.databases = match call.spec.name {
            "flushall" => (0..DATABASES as u8).collect(),
            "flushdb" => vec![database],
            "swapdb" => call.args[1..].iter().filter_map(|index| index_of(index)).collect(),
            _ if line.keys.is_empty() => Vec::new(),
            _ => vec![database],
        };
        let name_words = call.spec.name.split('|').count();
        let arguments = without_passwords(call).skip(name_words);
        line.arguments =
            list(arguments.take(self.shown_arguments(&line, call)), ARGUMENTS_BYTES_MAX);
        line
    }

    /// Returns how many of the first arguments a line may show.
    fn shown_arguments(&self, line: &Line, call: &Call) -> usize {
        const ALL: usize = usize::MAX;
        let is_data = call.spec.action.local.is_none() || call.spec.has(flag::PUBSUB);
        // The code of a library counts as a value.
        let has_values =
            matches!(line.event, Event::Command | Event::Write) || call.spec.has(flag::LUA);
        match (line.event, &line.outcome) {
            (Event::Refusal | Event::Flush, _) => 0,
            _ if has_values && is_data && self.settings.has_values => ALL,
            _ if has_values => 0,
            (_, Outcome::Ok | Outcome::Started) => ALL,
            // The name of the user or the setting.
            (_, Outcome::Uncertain) => 1,
            _ => 0,
        }
    }
}

/// Unlike `MONITOR`, this keeps the rules of a user. A rule may stand in place of the name, too.
fn without_passwords(call: &Call) -> Box<dyn Iterator<Item = &[u8]> + '_> {
    if call.spec.is(Local::Migrate) {
        // An `AUTH` after `KEYS` counts as a key, and so do its arguments.
        let keys = migrate::key_positions(&call.args);
        let mut listed = paced(keys).filter(|at| *at != migrate::KEY);
        let secret = listed.find(|at| migrate::is_secret(&call.args, *at)).unwrap_or(usize::MAX);
        let hide = move |(at, argument)| if at < secret { argument } else { REDACTED };
        return Box::new(redacted(call).enumerate().map(hide));
    }
    if event_of(call) != Some(Event::Users) {
        return Box::new(redacted(call));
    }
    Box::new(call.args.iter().map(|rule| match rule[..] {
        [b'>' | b'<' | b'#' | b'!', ..] => REDACTED,
        _ => &rule[..],
    }))
}

fn keys_without_passwords(call: &Call) -> Box<dyn Iterator<Item = &[u8]> + '_> {
    if call.spec.is(Local::Migrate) {
        let keys = migrate::key_positions(&call.args);
        return Box::new(paced(without_passwords(call).take(keys.end).skip(keys.start)));
    }
    Box::new(paced(call.keys()).map(|key| &key[..]))
}

fn writes(call: &Call) -> bool {
    !call.is_query() && call.spec.action.reach != Reach::Select
}

fn index_of(argument: &[u8]) -> Option<u8> {
    database_index(argument).ok().map(|index| index as u8)
}

fn matches(patterns: &[String], name: &[u8]) -> bool {
    patterns.iter().any(|pattern| pattern == "*" || glob::matches(pattern.as_bytes(), name))
}

/// Whether a key that matches `pattern` may begin with `prefix`, judged by the literal start.
fn may_begin(pattern: &str, prefix: &[u8]) -> bool {
    let literal = pattern.bytes().take_while(|byte| !b"*?[\\".contains(byte));
    literal.zip(prefix).all(|(own, other)| own == *other)
}

/// Returns the first items up to about `bytes_max`, and then the number of the others.
fn list<'a>(mut items: impl Iterator<Item = &'a [u8]>, bytes_max: usize) -> Vec<String> {
    let (mut shown, mut bytes) = (Vec::new(), 0);
    while bytes < bytes_max
        && let Some(item) = items.next()
    {
        bytes += item.len().min(TEXT_BYTES_MAX) + ITEM_BYTES;
        shown.push(printable(item));
    }
    if let others @ 1.. = items.count() {
        shown.push(format!("\\(+{others} more)"));
    }
    shown
}
