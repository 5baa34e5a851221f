//! Enforces a user's limit on memory, its *quota*.
//!
//! Beyond the quota, commands that may grow the store fail. Work that has begun, or that drains a
//! queue, may continue up to twice the quota: its *overdraft*. Replicas decide alike, so these
//! rules change only with a feature level.

use super::context::Client;
use super::prelude::*;
use crate::store::users::Limit;

/// Work that has begun may reach this multiple of a limit.
pub(super) const OVERDRAFT_FACTOR: u64 = 2;

/// The limit of the client's user, and what that user has.
pub(super) struct Quota<'a> {
    user: &'a [u8],
    pub limit_bytes: u64,
    used_bytes: u64,
}

impl Quota<'_> {
    fn overdraft_bytes_max(&self) -> u64 {
        self.limit_bytes.saturating_mul(OVERDRAFT_FACTOR)
    }

    fn error(&self) -> Frame {
        let Self { limit_bytes, used_bytes, .. } = self;
        let user = text(self.user);
        error!("OOM user '{user}' has {used_bytes} bytes, beyond its limit memory={limit_bytes}")
    }
}

impl Writer<'_> {
    #[inline]
    pub(super) fn quota(&self) -> Option<Quota<'_>> {
        let Client { user, caller } = self.client?;
        let limit_bytes = user.limit(Limit::Memory)?;
        let used_bytes = self.store.user_bytes(&user.name).saturating_add(caller.bytes_elsewhere);
        Some(Quota { user: &user.name, limit_bytes, used_bytes })
    }

    /// Returns the error for commands that may grow the store, if the user is beyond its quota.
    pub(crate) fn quota_error(&self) -> Option<Frame> {
        let quota = self.quota()?;
        (quota.used_bytes > quota.limit_bytes).then(|| quota.error())
    }

    /// Tells the observer that a command fails with an error of the quota, and returns the error.
    pub(crate) fn report_quota_error(&self, error: Frame) -> Frame {
        if let Some(observer) = self.observer
            && let Some(client) = self.client
        {
            observer.exceeded_quota(client.caller);
        }
        error
    }

    /// Refuses `added_bytes` beyond the overdraft, from feature level 6 on.
    pub(crate) fn check_overdraft(&self, added_bytes: usize) -> Parsed<()> {
        let Some(quota) = self.budget.as_ref().and_then(|_| self.quota()) else { return Ok(()) };
        let bytes = quota.used_bytes.saturating_add(added_bytes as u64);
        if bytes <= quota.overdraft_bytes_max() {
            return Ok(());
        }
        Err(self.report_quota_error(error!(
            "OOM user '{}' would have {bytes} bytes, beyond twice its limit memory={}",
            text(quota.user),
            quota.limit_bytes
        )))
    }

    /// Refuses a script's command beyond the overdraft. This check is older than
    /// [`Writer::check_overdraft`], and has another error.
    pub(super) fn check_script_overdraft(&self) -> Parsed<()> {
        match self.quota() {
            Some(quota) if quota.used_bytes > quota.overdraft_bytes_max() => {
                Err(self.report_quota_error(quota.error()))
            }
            _ => Ok(()),
        }
    }
}
