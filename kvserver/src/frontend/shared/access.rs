//! This node's copy of the users, and the checks of a connection against it.
//!
//! The copy comes from the applier, and from the node that took a change. It is outdated after a
//! start or a partition, so a request for the store first confirms it with the leader: once after
//! each time without a leader, and each second in a cluster that has users. A login without such a
//! confirmation is checked again when newer users arrive.

use std::collections::BTreeMap;
use std::net::Shutdown;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::command::{Call, flag};
use squall_kvserver_core::store::users::{
    DEFAULT_USER, Limit, PasswordHash, User, Users, hash_password,
};

use super::clients::Client;
use super::local::acl::DenialLog;
use super::meter::Meter;
use super::{Connection, Hub};
use crate::config::Password;
use crate::lock;

const CONFIRMATION_MS: u64 = 1000;
pub(super) const NO_AUTH: Frame = Frame::error("NOAUTH Authentication required.");
pub(super) const WRONG_PASSWORD: Frame =
    Frame::error("WRONGPASS invalid username-password pair or user is disabled.");

pub(super) struct Access {
    /// Logins and changes of users hold this lock, so neither misses the other.
    users: Mutex<Users>,
    version: AtomicU64,
    /// In milliseconds since `started`.
    confirmed_until_ms: AtomicU64,
    started: Instant,
    /// Of the configuration file.
    pub password: Option<PasswordHash>,
    /// Each authenticated connection holds one further reference.
    meters: Mutex<BTreeMap<Bytes, Arc<Meter>>>,
    pub denials: Mutex<DenialLog>,
}

/// How a client has authenticated.
#[derive(Clone, Debug)]
pub(super) struct Login {
    pub user: Bytes,
    password: Option<PasswordHash>,
    at: Instant,
}

/// The figures of one user on this node.
pub(crate) struct UserUsage {
    pub name: Bytes,
    pub connections: usize,
    pub refusals: BTreeMap<&'static str, u64>,
}

fn with_inherited(mut users: Users, password: Option<&PasswordHash>) -> Users {
    let default = users.resolve(DEFAULT_USER);
    if let Some(password) = password.filter(|_| default.inherits_password) {
        users.insert(default.inheriting(password));
    }
    users
}

impl Access {
    pub fn new(password: Option<&Password>) -> Self {
        let password = password.map(|password| hash_password(password.expose()));
        let users = Mutex::new(with_inherited(Users::default(), password.as_ref()));
        let (version, confirmed_until_ms, meters, denials) = Default::default();
        let started = Instant::now();
        Self { users, version, confirmed_until_ms, started, password, meters, denials }
    }

    pub fn users(&self) -> Users {
        lock(&self.users).clone()
    }

    pub fn default_user(&self) -> Arc<User> {
        lock(&self.users).resolve(DEFAULT_USER)
    }

    fn to_ms(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.started).as_millis() as u64
    }

    #[inline]
    pub fn is_confirmed(&self, time: Instant) -> bool {
        let until_ms = self.confirmed_until_ms.load(Acquire);
        until_ms == u64::MAX || self.to_ms(time) < until_ms
    }

    /// Whether no leader has confirmed the users since the start.
    #[inline]
    fn is_loading(&self) -> bool {
        self.confirmed_until_ms.load(Acquire) == 0
    }

    /// Counts only for known users: a client chooses the name in `AUTH`.
    pub fn count_refusal(&self, name: &[u8], reason: &'static str) {
        if let Some(user) = self.users().get(name) {
            lock(&self.meters).entry(user.name.clone()).or_default().count_refusal(reason);
        }
    }
}

impl Hub {
    /// Replaces this node's users if these are newer.
    #[inline]
    pub fn offer_users(&self, users: &Users) {
        if users.version > self.access.version.load(Acquire) {
            self.install_users(with_inherited(users.clone(), self.access.password.as_ref()));
        }
    }

    /// Makes the next request confirm the users: this node may be missing changes.
    pub fn doubt_users(&self) {
        self.access.confirmed_until_ms.fetch_min(self.access.to_ms(Instant::now()) + 1, Release);
    }

    /// Ends the logins and the subscriptions that the new users forbid.
    #[cold]
    fn install_users(&self, new: Users) {
        let (access, mut users) = (&self.access, lock(&self.access.users));
        if new.version <= users.version {
            return;
        }
        let mut expelled = lock(&self.subscribers).forbidden(&new);
        for client in paced(self.clients.all()) {
            let mut state = client.state();
            let Some(Login { user, password, at }) = &state.login else { continue };
            let user = new.get(user).filter(|new| new.created == users.resolve(user).created);
            if user.is_none_or(|user| !access.is_confirmed(*at) && !user.accepts(password.as_ref()))
            {
                // A client that has named a user must not continue as the default user.
                let has_named = password.is_some();
                state.login = None;
                let receives = state.is_monitor || state.redirect.is_some();
                if has_named || receives || state.subscriptions != [0; 3] {
                    expelled.push(client.clone());
                }
            }
        }
        expelled.iter().for_each(|client| self.expel(client));
        lock(&access.meters).retain(|name, _| new.get(name).is_some());
        self.doubt_users();
        access.version.store(new.version, Release);
        *users = new;
    }

    pub(super) fn expel(&self, client: &Client) {
        // A client that deletes its own user still receives the reply.
        self.clients.leave(client);
        client.shut_down(Shutdown::Read);
    }

    pub fn usage(&self) -> Vec<UserUsage> {
        let (users, mut meters) = (self.access.users(), lock(&self.access.meters));
        let usage = |user: &Arc<User>| {
            let (name, meter) = (user.name.clone(), meters.entry(user.name.clone()).or_default());
            let reasons = ["auth", "command", "key", "channel"].into_iter().chain(Limit::NAMES);
            let counted = lock(&meter.refusals).clone();
            let refusals = reasons.map(|reason| (reason, 0)).chain(counted).collect();
            UserUsage { name, connections: Arc::strong_count(meter) - 1, refusals }
        };
        users.iter().map(usage).collect()
    }
}

impl Connection<'_> {
    pub(super) fn is_authenticated(&self) -> bool {
        self.meter.is_some()
    }

    /// Authenticates the client, or leaves it as it was.
    pub(super) fn log_in(&mut self, name: &[u8], password: Option<PasswordHash>) -> Parsed<()> {
        let access = &self.front.hub.access;
        let (users, mut meters) = (lock(&access.users), lock(&access.meters));
        let user = users.get(name).filter(|user| user.accepts(password.as_ref()));
        let user = user.ok_or(if password.is_some() { WRONG_PASSWORD } else { NO_AUTH })?;
        let meter = meters.entry(user.name.clone()).or_default();
        let is_full = (1..Arc::strong_count(meter) as u64)
            .contains(&user.limit(Limit::Connections).unwrap_or(0));
        let is_counted = self.meter.as_ref().is_some_and(|own| Arc::ptr_eq(own, meter));
        ensure!(is_counted || !is_full, meter.refuse(user, Limit::Connections));
        (self.user, self.users_version) = (user.clone(), users.version);
        self.meter = Some(meter.clone());
        let login = Login { user: user.name.clone(), password, at: Instant::now() };
        self.client.state().login = Some(login);
        self.parser.set_authenticated(true);
        self.anonymous_reply_bytes = 0;
        Ok(())
    }

    /// Becomes the default user if that needs no password.
    pub(super) fn log_out(&mut self) {
        (self.meter, self.client.state().login) = (None, None);
        self.parser.set_authenticated(false);
        _ = self.log_in(DEFAULT_USER, None);
    }

    /// Follows a change of the users, and returns whether it affects this client.
    #[inline]
    pub(super) fn update_user(&mut self) -> bool {
        self.users_version != self.front.hub.access.version.load(Acquire) && self.reload_user()
    }

    /// Whether a change of the users that this connection has not followed yet ends its login.
    #[inline]
    pub(super) fn has_lost_login(&self) -> bool {
        self.users_version != self.front.hub.access.version.load(Acquire)
            && self.client.state().login.is_none()
    }

    #[cold]
    fn reload_user(&mut self) -> bool {
        let users = self.front.hub.access.users();
        let new = users.resolve(&self.user.name);
        let old = std::mem::replace(&mut self.user, new);
        self.users_version = users.version;
        self.is_closing |= lock(&self.client.mailbox.mail).is_closed;
        if self.client.state().login.is_none() {
            self.meter = None;
            self.parser.set_authenticated(false);
        }
        old != self.user || self.meter.is_none()
    }

    /// Fetches the leader's users, and returns their encoding if they are newer than `known`.
    pub(super) fn fetch_users(&mut self, known: u64) -> Parsed<Option<Bytes>> {
        let (hub, started) = (&self.front.hub, Instant::now());
        let newer =
            self.while_connected(|cluster, _, is_wanted| cluster.users_after(known, is_wanted))?;
        if let Some(encoded) = &newer {
            hub.offer_users(
                &squall_kvserver_core::command::acl::decode_users(encoded)
                    .ok_or(Frame::error("ERR unreadable users"))?,
            );
        }
        let (access, users) = (&hub.access, lock(&hub.access.users));
        let until_ms = access.to_ms(started) + CONFIRMATION_MS;
        let until_ms = if users.version == 0 { u64::MAX } else { until_ms };
        access.confirmed_until_ms.fetch_max(until_ms, Release);
        Ok(newer)
    }

    /// Fetches the leader's users if there is a leader. A node must stay diagnosable without one.
    pub(super) fn try_fetch_users(&mut self) {
        if self.front.cluster.has_leader() {
            _ = self.fetch_users(self.front.hub.access.version.load(Acquire));
        }
    }

    /// Checks a command that has just arrived.
    #[inline]
    pub(super) fn authorize(&mut self, call: &Call) -> Parsed<()> {
        if call.spec.has(flag::ADMIN | flag::PUBSUB)
            && !self.front.hub.access.is_confirmed(self.session.received)
        {
            self.try_fetch_users();
        }
        if self.front.hub.access.is_loading()
            && self.is_authenticated()
            && self.user.permit(call).is_err()
        {
            self.load_users()?;
        }
        if self.users_version != self.front.hub.access.version.load(Acquire) {
            // The collected calls were checked against the former users.
            self.run_batch();
            self.update_user();
        }
        if call.spec.has(flag::NO_AUTH) {
            return Ok(());
        }
        if !self.is_authenticated() {
            ensure!(!self.is_closing, NO_AUTH);
            self.log_in(DEFAULT_USER, None)?;
        }
        self.permit(call, if self.transaction.is_queueing() { "multi" } else { "toplevel" })?;
        // Without its MULTI or DISCARD, a pipeline would mean something else.
        if (self.user.limit(Limit::Requests).is_some() || self.user.limit(Limit::Bytes).is_some())
            && !matches!(
                call.spec.name,
                "multi" | "exec" | "discard" | "watch" | "unwatch" | "select" | "client|caching"
            )
            && let Some(meter) = &self.meter
        {
            let bytes = call.all().flat_map(|call| &call.args).map(Bytes::len).sum();
            let taken = meter.take(&self.user, [call.inner.len().max(1), bytes]);
            self.is_throttled |= taken.is_err();
            return taken;
        }
        Ok(())
    }

    #[inline]
    pub(super) fn permit(&self, call: &Call, context: &'static str) -> Parsed<()> {
        self.user.permit(call).map_err(|denial| {
            self.front.hub.log_denial(
                &self.client,
                &self.user.name,
                (denial.reason(), denial.object()),
                context,
            );
            denial.reply()
        })
    }

    /// Confirms the users before calls go to the store.
    #[inline]
    pub(super) fn confirm_access(&mut self, calls: &[Call]) -> Parsed<()> {
        self.confirm_users()?;
        self.recheck(calls)
    }

    #[inline]
    pub(super) fn confirm_users(&mut self) -> Parsed<()> {
        let access = &self.front.hub.access;
        if !access.is_confirmed(self.session.received) {
            self.fetch_users(access.version.load(Acquire))?;
        }
        Ok(())
    }

    /// Checks calls again if the user has changed since they arrived.
    #[inline]
    pub(super) fn recheck(&mut self, calls: &[Call]) -> Parsed<()> {
        if self.update_user() {
            ensure!(self.is_authenticated(), NO_AUTH);
            calls.iter().try_for_each(|call| self.permit(call, "toplevel"))?;
        }
        Ok(())
    }
}
