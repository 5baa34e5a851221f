//! Checks a connection against this node's copy of the users (`shared/access.rs`).
//!
//! A call is authorized when it arrives. Before it goes to the store, the leader confirms that the
//! copy is current, and the call is checked again if the users have changed.
//!
//! After a start, or when it is cut off, a node gets no confirmation. It then refuses nothing for
//! good, because it may lack a new password or permission. And it shows nothing of other clients to
//! a user that may have been deleted. `INFO`, `CLIENT` and the like work, so that the node stays
//! diagnosable.

use std::slice;
use std::time::Instant;

use bytes::Bytes;
use squall_kvserver_core::command::acl::decode_users;
use squall_kvserver_core::command::prelude::ensure;
use squall_kvserver_core::command::{Call, Local, flag};
use squall_kvserver_core::store::users::{DEFAULT_USER, Limit};
use squall_resp::Frame;

use super::Connection;
use crate::clients::Proof;
use crate::shared::{DenialContext, NO_AUTH, Usage};

/// Client libraries retry after this code.
const LOADING: Frame =
    Frame::error("LOADING this node needs a leader to load the current users; try again");

// Logins.
impl Connection<'_> {
    pub fn is_authenticated(&self) -> bool {
        self.identity.meter.is_some()
    }

    /// Authenticates the client, or leaves it as it was.
    pub fn log_in(&mut self, name: &[u8], proof: Proof) -> Result<(), Frame> {
        self.front.shared.access.log_in(&self.client, &mut self.identity, name, proof)?;
        self.certificate_names = Box::default();
        self.parser.set_authenticated(true);
        self.anonymous_reply_bytes = 0;
        Ok(())
    }

    /// Ends the login, and becomes the default user if that needs no password.
    pub fn log_out(&mut self) {
        self.end_login();
        _ = self.log_in(DEFAULT_USER, Proof::Nothing);
    }

    pub(super) fn end_login(&mut self) {
        self.client.state().login = None;
        self.certificate_names = Box::default();
        self.forget_login();
    }

    fn forget_login(&mut self) {
        self.identity.meter = None;
        self.parser.set_authenticated(false);
    }

    /// Whether the node's users have changed since the connection last followed them.
    #[inline]
    fn has_stale_user(&self) -> bool {
        self.identity.users_version != self.front.shared.access.version()
    }

    /// Follows a change of the users, and returns whether it affects this client.
    #[inline]
    pub fn update_user(&mut self) -> bool {
        self.has_stale_user() && self.reload_user()
    }

    /// Whether a change of the users that this connection has not followed yet ends its login.
    #[inline]
    pub(super) fn has_lost_login(&self) -> bool {
        self.has_stale_user() && self.client.state().login.is_none()
    }

    #[cold]
    fn reload_user(&mut self) -> bool {
        let users = self.front.shared.access.users();
        let user = users.resolve(&self.identity.user.name);
        let has_changed = user != self.identity.user;
        self.identity.user = user;
        self.identity.users_version = users.version;
        self.is_closing |= self.client.mailbox.is_closed();
        let has_lost_login = self.client.state().login.is_none();
        if has_lost_login {
            self.forget_login();
        }
        has_changed || !self.is_authenticated()
    }
}

// The checks of calls.
impl Connection<'_> {
    /// Checks a call that has just arrived, and charges it to the user.
    #[inline]
    pub fn authorize(&mut self, call: &Call) -> Result<(), Frame> {
        self.refresh_users_for(call)?;
        if call.spec.has(flag::NO_AUTH) {
            return Ok(());
        }
        if !self.is_authenticated() {
            self.log_in_for(call)?;
        }
        let is_queued = self.transaction.is_queueing();
        self.permit(call, if is_queued { DenialContext::Multi } else { DenialContext::TopLevel })?;
        self.charge_request(call)
    }

    /// Logs in a client that sends `call` without a user, if it needs no password.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn log_in_for(&mut self, call: &Call) -> Result<(), Frame> {
        ensure!(!self.is_closing, NO_AUTH);
        self.log_in_by_certificate()?;
        if self.is_authenticated() {
            return Ok(());
        }
        self.log_in(DEFAULT_USER, Proof::Nothing).inspect_err(|error| {
            self.audit_refusal(call, if *error == NO_AUTH { "NOAUTH" } else { "LIMIT" });
        })
    }

    /// Makes the connection's user as current as the check of `call` needs it.
    #[inline]
    fn refresh_users_for(&mut self, call: &Call) -> Result<(), Frame> {
        let access = &self.front.shared.access;
        // These calls may never reach `confirm_access`.
        if call.spec.has(flag::ADMIN | flag::PUBSUB) && !access.is_confirmed(self.session.received)
        {
            self.try_fetch_users();
        }
        if access.is_loading()
            && self.is_authenticated()
            && self.identity.user.permit(call).is_err()
        {
            self.load_users()?;
        }
        if self.has_stale_user() {
            // The collected calls were checked against the former users.
            self.drain_pipeline();
            self.update_user();
        }
        Ok(())
    }

    /// Checks a call against the user's rules, and logs a denial.
    #[inline]
    pub fn permit(&self, call: &Call, context: DenialContext) -> Result<(), Frame> {
        let user = &self.identity.user;
        let Err(denial) = user.permit(call) else { return Ok(()) };
        self.front.shared.access.log_denial(&self.client, &user.name, &denial, context);
        self.audit_refusal(call, "NOPERM");
        Err(denial.reply(&user.name))
    }

    /// Takes a call from the user's rate limits.
    #[inline]
    fn charge_request(&mut self, call: &Call) -> Result<(), Frame> {
        let user = &self.identity.user;
        let has_rate_limit =
            user.limit(Limit::Requests).is_some() || user.limit(Limit::Bytes).is_some();
        if !has_rate_limit || is_unmetered(call) {
            return Ok(());
        }
        let Some(meter) = &self.identity.meter else { return Ok(()) };
        let usage = Usage {
            requests: call.inner.len().max(1),
            bytes: call.all().flat_map(|call| &call.args).map(Bytes::len).sum(),
        };
        let charged = meter.charge_request(user, usage);
        if charged.is_err() {
            self.is_throttled = true;
            self.audit_refusal(call, "LIMIT");
        }
        charged
    }

    /// Checks calls again if the user has changed since they arrived.
    #[inline]
    pub fn recheck(&mut self, calls: &[Call]) -> Result<(), Frame> {
        if self.update_user() {
            ensure!(self.is_authenticated(), NO_AUTH);
            for call in calls {
                self.permit(call, DenialContext::TopLevel)?;
            }
        }
        Ok(())
    }
}

// The confirmation by the leader.
impl Connection<'_> {
    /// Confirms the users before `calls` go to the store.
    #[inline]
    pub fn confirm_access(&mut self, calls: &[Call]) -> Result<(), Frame> {
        self.confirm_users()?;
        self.recheck(calls)
    }

    /// Confirms the users before a local command, if it shows data.
    pub(super) fn confirm_local(&mut self, call: &Call) -> Result<(), Frame> {
        let access = &self.front.shared.access;
        let may_be_revoked =
            || access.may_be_revoked(&self.identity.user.name, self.session.received);
        if call.spec.is(Local::Changes) || (call.spec.has(flag::REVEALS) && may_be_revoked()) {
            self.confirm_access(slice::from_ref(call))?;
        }
        Ok(())
    }

    /// Confirms the users before a refusal that newer ones might not cause.
    pub fn load_users(&mut self) -> Result<(), Frame> {
        self.confirm_users().map_err(|_| LOADING)
    }

    /// Fetches the leader's users, unless the last confirmation still holds.
    #[inline]
    fn confirm_users(&mut self) -> Result<(), Frame> {
        let access = &self.front.shared.access;
        if !access.is_confirmed(self.session.received) {
            self.fetch_users(access.version())?;
        }
        Ok(())
    }

    /// Fetches the leader's users if there is a leader. A node must stay diagnosable without one.
    pub fn try_fetch_users(&mut self) {
        if self.front.cluster.status.has_leader() {
            _ = self.fetch_users(self.front.shared.access.version());
        }
    }

    /// Fetches and installs the leader's users. Returns their encoding if they are newer than
    /// `known_version`.
    pub fn fetch_users(&mut self, known_version: u64) -> Result<Option<Bytes>, Frame> {
        let requested_at = Instant::now();
        let newer = self.while_connected(|executor, _, is_wanted| {
            executor.users_after(known_version, is_wanted)
        })?;
        if let Some(encoded) = &newer {
            let users = decode_users(encoded).ok_or(Frame::error("ERR unreadable users"))?;
            self.front.shared.offer_users(&users);
        }
        self.front.shared.access.confirm(requested_at);
        Ok(newer)
    }
}

/// Whether no rate limit refuses the call. Without its `MULTI` or `DISCARD`, a pipeline would mean
/// something else.
fn is_unmetered(call: &Call) -> bool {
    use Local::{ClientCaching, Discard, Exec, Multi, Select, Unwatch, Watch};
    matches!(
        call.spec.action.local,
        Some(Multi | Exec | Discard | Watch | Unwatch | Select | ClientCaching)
    )
}
