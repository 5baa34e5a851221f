//! This node's copy of the users, the logins against it, and what it has refused.
//!
//! The copy comes from the applier, and from the node that took a change. It is outdated after a
//! start or a partition, so a request for the store first confirms it with the leader: once after
//! each time without a leader, and each second in a cluster that has users. A login without such a
//! confirmation is checked again when newer users arrive. `connection/auth.rs` does the checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use squall_client::config::{Password, Transition};
use squall_kvserver_core::command::acl::Denial;
use squall_kvserver_core::command::prelude::text;
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::users::{
    DEFAULT_USER, Limit, PasswordHash, User, Users, hash_password,
};
use squall_resp::Frame;

use super::denials::{DenialContext, DenialLog, Denied};
use super::meter::Meter;
use super::subscribers::Subscribers;
use crate::clients::{Client, Clients, Login, Proof};
use crate::sync::StdMutex;

pub(crate) const NO_AUTH: Frame = Frame::error("NOAUTH Authentication required.");
pub(crate) const WRONG_PASSWORD: Frame =
    Frame::error("WRONGPASS invalid username-password pair or user is disabled.");

/// How long a confirmation holds in a cluster that has users.
const CONFIRMATION_MS: u64 = 1000;
/// The two ends of the range of [`Access::confirmed_until_ms`].
const NEVER_CONFIRMED: u64 = 0;
const CONFIRMED_FOR_EVER: u64 = u64::MAX;
/// The reasons in `ACL LOG`.
const DENIAL_REASONS: [&str; 4] = ["auth", "command", "key", "channel"];

pub struct Access {
    /// Logins and changes of users hold this lock, so neither misses the other. A change holds it
    /// across yields. It is taken before `meters`.
    users: StdMutex<Users>,
    /// The version of `users`, so that a request needs no lock. Changes only under that lock.
    version: AtomicU64,
    /// In milliseconds since `started`. It is a plain deadline, so that atomic minima and maxima
    /// can update it.
    confirmed_until_ms: AtomicU64,
    started: Instant,
    /// Of the configuration file, which has several while its password changes.
    pub passwords: Vec<PasswordHash>,
    /// Whether local clients may omit them, while the file's password is being set or removed.
    pub is_password_optional: bool,
    /// By user. Each authenticated connection holds one further reference; see [`connections`].
    meters: Mutex<BTreeMap<Bytes, Arc<Meter>>>,
    pub denials: Mutex<DenialLog>,
}

/// The user of one connection, so that its requests need no lock.
pub struct Identity {
    /// As of `users_version`. Without a login it has no meaning.
    pub user: Arc<User>,
    pub users_version: u64,
    /// The meter of `user`; `None` without a login.
    pub meter: Option<Arc<Meter>>,
}

/// The statistics of one user on this node.
pub struct UserUsage {
    pub name: Bytes,
    pub connections: usize,
    /// By the name of a limit, or the reason in `ACL LOG`. Has all of them.
    pub refusals: BTreeMap<&'static str, u64>,
}

impl Access {
    pub fn new(password: Option<&Password>, transition: &Transition) -> Self {
        let accepted = password.into_iter().chain(&transition.passwords);
        let hashes: BTreeSet<_> =
            accepted.map(|password| hash_password(password.expose())).collect();
        let passwords = Vec::from_iter(hashes);
        Self {
            users: StdMutex::new(with_inherited_password(Users::default(), &passwords)),
            version: AtomicU64::new(0),
            confirmed_until_ms: AtomicU64::new(NEVER_CONFIRMED),
            started: Instant::now(),
            passwords,
            is_password_optional: transition.is_password_optional,
            meters: Mutex::default(),
            denials: Mutex::default(),
        }
    }

    pub fn users(&self) -> Users {
        self.users.lock().clone()
    }

    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Acquire)
    }

    pub fn default_user(&self) -> Arc<User> {
        self.users.lock().resolve(DEFAULT_USER)
    }

    fn to_ms(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.started).as_millis() as u64
    }

    /// Whether a leader's confirmation of the users holds at `time`.
    #[inline]
    pub fn is_confirmed(&self, time: Instant) -> bool {
        let until_ms = self.confirmed_until_ms.load(Acquire);
        until_ms == CONFIRMED_FOR_EVER || self.to_ms(time) < until_ms
    }

    /// Whether no leader has confirmed the users since the start.
    #[inline]
    pub fn is_loading(&self) -> bool {
        self.confirmed_until_ms.load(Acquire) == NEVER_CONFIRMED
    }

    /// Records that the users are no older than the leader's were at `requested_at`.
    pub fn confirm(&self, requested_at: Instant) {
        // Under the lock, so that this cannot undo the expiry by a newer version.
        let users = self.users.lock();
        let until_ms = if users.version == 0 {
            CONFIRMED_FOR_EVER
        } else {
            self.to_ms(requested_at) + CONFIRMATION_MS
        };
        self.confirmed_until_ms.fetch_max(until_ms, Release);
    }

    /// Makes the next request confirm the users: this node may be missing changes.
    pub fn expire_confirmation(&self) {
        // Rounded up, so that it never becomes `NEVER_CONFIRMED`.
        let now_ms = self.to_ms(Instant::now()) + 1;
        self.confirmed_until_ms.fetch_min(now_ms, Release);
    }

    /// Whether `user` may have lost its access by `time`, in a change that this node lacks.
    pub fn may_be_revoked(&self, user: &[u8], time: Instant) -> bool {
        !self.is_confirmed(time) && is_revocable(&self.users(), user)
    }

    /// Whether `client` may be `user` with this proof. Without the file's password only local
    /// clients connect, so only they may omit an optional one.
    fn admits(&self, client: &Client, user: &User, proof: &Proof) -> bool {
        let is_optional = self.is_password_optional && user.inherits_password && user.is_enabled();
        match proof {
            Proof::Nothing => user.accepts(None) || (is_optional && client.is_on_this_host()),
            Proof::Password(hash) => user.accepts(Some(hash)),
            Proof::Certificate => user.is_enabled(),
        }
    }

    /// Authenticates `client` and updates its `identity`, or leaves both as they were.
    pub fn log_in(
        &self,
        client: &Client,
        identity: &mut Identity,
        name: &[u8],
        proof: Proof,
    ) -> Result<(), Frame> {
        let users = self.users.lock();
        let is_admitted = |user: &&Arc<User>| self.admits(client, user, &proof);
        let Some(user) = users.get(name).filter(is_admitted) else {
            return Err(if proof == Proof::Nothing { NO_AUTH } else { WRONG_PASSWORD });
        };
        let mut meters = self.meters.lock();
        let meter = meters.entry(user.name.clone()).or_default();
        let connections_max = user.limit(Limit::Connections);
        let is_full = connections_max.is_some_and(|max| connections(meter) as u64 >= max);
        let is_counted = identity.meter.as_ref().is_some_and(|own| Arc::ptr_eq(own, meter));
        if is_full && !is_counted {
            return Err(meter.refuse(user, Limit::Connections));
        }
        let login = Login { user: user.name.clone(), proof, at: Instant::now() };
        client.state().login = Some(login);
        *identity = Identity {
            user: Arc::clone(user),
            users_version: users.version,
            meter: Some(Arc::clone(meter)),
        };
        Ok(())
    }

    /// Replaces the users if these are newer, and ends the logins and subscriptions that they
    /// forbid.
    #[cold]
    pub(super) fn install(
        &self,
        offered: &Users,
        clients: &Clients,
        subscribers: &StdMutex<Subscribers>,
    ) {
        let new = with_inherited_password(offered.clone(), &self.passwords);
        let mut users = self.users.lock();
        if new.version <= users.version {
            return;
        }
        let mut expelled = subscribers.lock().forbidden_by(&new);
        for client in paced(clients.all()) {
            let mut state = client.state();
            let Some(login) =
                state.login.take_if(|login| !self.survives(&client, login, &users, &new))
            else {
                continue;
            };
            // A client that has named a user must not continue as the default user.
            let has_named_user = login.proof != Proof::Nothing;
            if has_named_user || state.is_listening() || state.redirect.is_some() {
                expelled.push(Arc::clone(&client));
            }
        }
        for client in &expelled {
            clients.expel(client);
        }
        self.meters.lock().retain(|name, _| new.get(name).is_some());
        self.expire_confirmation();
        self.version.store(new.version, Release);
        *users = new;
    }

    /// Whether a login stays valid when the users change from `old` to `new`.
    fn survives(&self, client: &Client, login: &Login, old: &Users, new: &Users) -> bool {
        let Some(user) = new.get(&login.user) else { return false };
        let was_recreated = user.created != old.resolve(&login.user).created;
        // As in Redis, a new password does not end a login that was valid.
        !was_recreated && (self.is_confirmed(login.at) || self.admits(client, user, &login.proof))
    }

    pub(super) fn expel_unconfirmed_listeners(&self, clients: &Clients) {
        let users = self.users();
        for client in paced(clients.all()) {
            let state = client.state();
            let must_leave = state.is_listening() && is_revocable(&users, state.user());
            drop(state);
            if must_leave {
                log::warn!(
                    "{} is disconnected: it receives messages, and no leader confirms its user",
                    client.identity()
                );
                clients.expel(&client);
            }
        }
    }

    /// Counts a call that the user's rules deny, and adds it to `ACL LOG`.
    #[cold]
    pub fn log_denial(
        &self,
        client: &Client,
        user: &[u8],
        denial: &Denial,
        context: DenialContext,
    ) {
        let reason = denial.reason();
        let object = denial.object().to_owned();
        self.log(client, user, Denied { reason, context, object, username: text(user).into() });
    }

    /// Counts a wrong name or password, and adds it to `ACL LOG`.
    pub fn log_failed_login(&self, client: &Client, user: &[u8]) {
        let denied = Denied {
            reason: "auth",
            context: DenialContext::TopLevel,
            object: "AUTH".to_owned(),
            username: text(user).into(),
        };
        self.log(client, user, denied);
    }

    /// Counts a certificate that names no enabled user, and adds it to `ACL LOG`.
    pub fn log_refused_certificate(&self, client: &Client, name: &[u8]) {
        let denied = Denied {
            reason: "tls-cert",
            context: DenialContext::TopLevel,
            object: String::new(),
            username: text(name).into(),
        };
        self.log(client, name, denied);
    }

    fn log(&self, client: &Client, user: &[u8], denied: Denied) {
        self.count_refusal(user, denied.reason);
        let client_info = client.describe();
        self.denials.lock().add(denied, client_info);
    }

    /// Counts only for known users: a client chooses the name in `AUTH`.
    pub fn count_refusal(&self, name: &[u8], reason: &'static str) {
        if let Some(user) = self.users().get(name) {
            self.meters.lock().entry(user.name.clone()).or_default().count_refusal(reason);
        }
    }

    /// Returns the statistics of all users.
    pub fn usage(&self) -> Vec<UserUsage> {
        let users = self.users();
        let mut meters = self.meters.lock();
        let mut usages = Vec::new();
        for user in users.iter() {
            let meter = meters.entry(user.name.clone()).or_default();
            let mut refusals = meter.refusals();
            for reason in DENIAL_REASONS.into_iter().chain(Limit::NAMES) {
                refusals.entry(reason).or_default();
            }
            let name = user.name.clone();
            usages.push(UserUsage { name, connections: connections(meter), refusals });
        }
        usages
    }
}

/// Counts the connections of a user. `meter` is the reference in [`Access::meters`].
fn connections(meter: &Arc<Meter>) -> usize {
    Arc::strong_count(meter) - 1
}

/// Gives the default user the password of the configuration file, unless it has its own.
fn with_inherited_password(mut users: Users, passwords: &[PasswordHash]) -> Users {
    let default = users.resolve(DEFAULT_USER);
    if default.inherits_password && !passwords.is_empty() {
        users.insert(default.inheriting(passwords));
    }
    users
}

/// Whether `user` has its access from `ACL SETUSER`, and not from the configuration file.
fn is_revocable(users: &Users, user: &[u8]) -> bool {
    user != DEFAULT_USER || !users.resolve(DEFAULT_USER).inherits_password
}
