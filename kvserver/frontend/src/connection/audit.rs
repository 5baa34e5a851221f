//! Reports a connection's logins, refusals and calls to the audit log (`shared/audit/`).
//!
//! While that log is off, each function is one test of a pointer. The rest stays out of line, where
//! it deepens no connection's stack.

use std::collections::BTreeSet;
use std::slice;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::is;
use squall_kvserver_core::command::{Batch, Call, Local, flag};
use squall_kvserver_core::host::paced;
use squall_resp::Frame;

use super::Connection;
use crate::shared::REDACTED;
use crate::shared::audit::{Actor, AuditLog, Event, Line, Outcome, Requester, Within, printable};

/// What the audit log knows of a connection.
#[derive(Default)]
pub(super) struct Audited {
    /// An export repeats its steps for as long as it follows the cluster. Only the first transfer
    /// gets lines, and one after a failure or a change of the user. This is the user of the last.
    exporter: Option<Bytes>,
    /// The errors with which the node itself has failed calls of the running pipeline.
    failures: Vec<Frame>,
    has_sent_scripts: bool,
    /// What the line of the running command shows in its place.
    shown_call: Option<Box<Call>>,
}

impl Connection<'_> {
    /// Precedes calls that go to the store.
    #[inline]
    pub fn audit_start(&mut self, calls: &[Call]) {
        if let Some(audit) = &self.front.shared.audit {
            self.announce(audit, calls);
        }
    }

    #[inline(never)]
    fn announce(&mut self, audit: &AuditLog, calls: &[Call]) {
        self.audited.failures.clear();
        self.audited.has_sent_scripts |= calls.iter().any(|call| call.has(flag::LUA));
        self.as_requester(|requester| audit.announce_flushes(requester, calls));
    }

    /// Precedes the transfer of an export. `rest` are the arguments that its line shows.
    pub fn audit_export(&self, name: &'static str, rest: &[Bytes]) {
        if let Some(audit) = &self.front.shared.audit {
            self.as_requester(|requester| audit.announce_export(requester, &Call::of(name, rest)));
        }
    }

    /// Precedes the transfer of a step of `EXPORT`.
    pub fn audit_export_step(&self, step: &'static str) {
        if !self.continues_export() {
            self.audit_export("export", &[step.into()]);
        }
    }

    fn continues_export(&self) -> bool {
        self.audited.exporter.as_ref() == Some(&self.identity.user.name)
    }

    /// Notes that `error` comes from the node, and not from a script.
    #[cold]
    pub(super) fn audit_failure(&mut self, error: &Frame) {
        if self.front.shared.audit.is_some() && !self.audited.failures.contains(error) {
            self.audited.failures.push(error.clone());
        }
    }

    /// Follows a write, and precedes its replies. A script's flush gets its line only when this
    /// node applies the entry, which a follower does after the leader's response.
    #[inline]
    pub(super) fn audit_scripts(&self, write: &Batch) {
        if let Some(audit) = &self.front.shared.audit
            && write.has(flag::LUA)
        {
            self.front.cluster.executor.catch_up();
            audit.write_script_flushes();
        }
    }

    /// Follows calls that have ended, and precedes their replies.
    #[inline]
    pub(super) fn audit_calls(&mut self, calls: &[Call], replies: &[Frame]) {
        if let Some(audit) = &self.front.shared.audit {
            self.add_calls(audit, calls, replies);
        }
    }

    #[inline(never)]
    fn add_calls(&mut self, audit: &AuditLog, calls: &[Call], replies: &[Frame]) {
        if let ([call], [reply]) = (calls, replies)
            && call.spec.is(Local::Export)
        {
            if !reply.is_error() && (self.continues_export() || is(&call.args[1], "GROUPS")) {
                return;
            }
            self.audited.exporter = (!reply.is_error()).then(|| self.identity.user.name.clone());
        }
        let shown = self.audited.shown_call.take();
        let calls = shown.as_deref().map_or(calls, slice::from_ref);
        self.as_requester(|requester| audit.add_calls(requester, calls.iter().zip(replies)));
    }

    /// Precedes `ACL DELUSER`, which also accepts names of no user. Those may be passwords.
    pub fn audit_deletion(&mut self, names: &[Bytes]) {
        if self.front.shared.audit.is_some() {
            let users = self.front.shared.access.users();
            let show = |name: &Bytes| users.get(name).map_or(REDACTED.into(), |_| name.clone());
            let names = Vec::from_iter(paced(names).map(show));
            self.audited.shown_call = Some(Box::new(Call::of("acl|deluser", &names)));
        }
    }

    /// Follows the calls that an `EXEC` has sent to the store. The local commands for which some
    /// stand in get their own lines.
    #[inline(never)]
    pub fn audit_exec(&self, calls: &[Call], reply: &Frame, stand_ins: &BTreeSet<usize>) {
        let Some(audit) = &self.front.shared.audit else { return };
        self.as_requester(|requester| {
            audit.add_transaction(requester, calls, reply, &|at| stand_ins.contains(&at));
        });
    }

    /// Reports a call that the client may not make, by the code of its error.
    #[inline(never)]
    pub(super) fn audit_refusal(&self, call: &Call, code: &str) {
        let Some(audit) = &self.front.shared.audit else { return };
        let user = self.is_authenticated().then_some(&self.identity.user.name[..]);
        self.as_requester(|requester| {
            let actor = &|| Actor::of(&self.client).named(user);
            audit.add_refusal(&Requester { actor, ..*requester }, call, code);
        });
    }

    /// Reports an attempt to log in with a password.
    #[inline(never)]
    pub fn audit_login(&self, name: &[u8], result: &Result<(), Frame>) {
        let Some(audit) = &self.front.shared.audit else { return };
        // The console logs in for each request, and itself reports that its user signs in.
        if result.is_ok() && self.client.stream.is_none() {
            return;
        }
        // Any other name may be a password in the wrong place.
        let is_known = self.front.shared.access.users().get(name).is_some();
        let actor = Actor::of(&self.client).named(is_known.then_some(name));
        let outcome = result.as_ref().map_or_else(Outcome::of, |()| Outcome::Ok);
        audit.add(Line::new(Event::Login, actor, outcome));
    }

    /// Reports an attempt to log in by a name in the client's certificate.
    pub(super) fn audit_certificate(&self, name: &[u8], outcome: Outcome) {
        let Some(audit) = &self.front.shared.audit else { return };
        let is_known = self.front.shared.access.users().get(name).is_some();
        let actor = Actor::of(&self.client).named(is_known.then_some(name));
        let details = Some(serde_json::json!({ "certificate": printable(name) }));
        audit.add(Line { details, ..Line::new(Event::Login, actor, outcome) });
    }

    /// Precedes the end of the connection.
    #[inline(never)]
    pub(super) fn audit_departure(&self) {
        if let (Some(audit), true) = (&self.front.shared.audit, self.audited.has_sent_scripts) {
            audit.note_departure(Actor::of(&self.client));
        }
    }

    /// Whether the replicas must know the client of `calls`: only they see what a script flushes.
    #[inline]
    pub(super) fn audits_scripts_of(&self, calls: &[Call]) -> bool {
        self.front.shared.audit.is_some() && self.can_name_caller_of_scripts(calls)
    }

    #[inline(never)]
    fn can_name_caller_of_scripts(&self, calls: &[Call]) -> bool {
        calls.iter().any(|call| call.has(flag::LUA))
            && self.front.cluster.status.store_stats().has_users
    }

    fn as_requester(&self, report: impl FnOnce(&Requester)) {
        let user = Some(&self.identity.user.name[..]);
        let is_in_transaction = self.transaction.is_running || self.transaction.is_queueing();
        report(&Requester {
            user,
            actor: &|| Actor::of(&self.client).named(user),
            logs_writes: false,
            database: self.database,
            within: is_in_transaction.then_some(Within::Transaction),
            failures: &self.audited.failures,
        });
    }
}
