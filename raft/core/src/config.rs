//! The settings of one member.

use crate::types::NodeId;

/// Settings of the core. Times are in ticks, whose length the caller chooses.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Config {
    /// This member. Not 0.
    pub id: NodeId,
    /// See [`Member`](crate::Member). With 0, the default, a lost disk goes undetected.
    pub incarnation: u64,
    /// Election timeout. A follower campaigns after 1 to 2 times this value without a message from
    /// the leader. A leader steps down after this long without a quorum. Must be equal on all
    /// members and exceed `heartbeat_ticks`, in practice tenfold. Default 10.
    pub election_ticks: u32,
    /// Heartbeat interval. At least 1. Default 1.
    pub heartbeat_ticks: u32,
    /// Heartbeat interval after `election_ticks` of idleness. 0, the default, disables quiescence.
    pub quiesce_ticks: u32,
    /// Refuse votes for the first `election_ticks`, because a leader's lease may depend on this
    /// node from before its restart. Leases are safe only if all members set this. Default true.
    pub cautious_start: bool,
    /// Neither vote nor campaign until a configuration has this node's incarnation. Earlier ones
    /// may list another node under its id. Default false.
    pub joining: bool,
    /// Payload limit of an append message. A larger entry is sent alone. Default 1 MiB.
    pub append_bytes_max: usize,
    /// Unacknowledged appends per follower. At least 1. Default 256.
    pub inflight_messages_max: usize,
    /// Unacknowledged bytes per follower; the last message may exceed the limit. At least 1. The
    /// default of 16 MiB allows 1.6 GB/s at a round trip of 10 ms.
    pub inflight_bytes_max: usize,
    #[deprecated = "renamed to `quiesce_ticks`"]
    pub rest_ticks: u32,
    #[deprecated = "renamed to `joining`"]
    pub joins: bool,
    #[deprecated = "without effect: replication is always quorum-first"]
    pub thrifty: bool,
}

/// An invalid [`Config`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum ConfigError {
    #[error("node id 0 is not allowed")]
    ZeroId,
    #[error("{field} is {value}, the least is {least}")]
    TooSmall { field: &'static str, value: u64, least: u64 },
}

impl Config {
    /// Returns the defaults for member `id`.
    #[allow(deprecated)]
    pub fn new(id: NodeId) -> Config {
        Config {
            id,
            incarnation: 0,
            election_ticks: 10,
            heartbeat_ticks: 1,
            quiesce_ticks: 0,
            cautious_start: true,
            joining: false,
            append_bytes_max: 1 << 20,
            inflight_messages_max: 256,
            inflight_bytes_max: 16 << 20,
            rest_ticks: 0,
            joins: false,
            thrifty: true,
        }
    }

    /// Checks every field and the rules between them.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.id == 0 {
            return Err(ConfigError::ZeroId);
        }
        let at_least = |field, value: u64, least| match value >= least {
            true => Ok(()),
            false => Err(ConfigError::TooSmall { field, value, least }),
        };
        at_least("heartbeat_ticks", self.heartbeat_ticks.into(), 1)?;
        at_least(
            "election_ticks",
            self.election_ticks.into(),
            u64::from(self.heartbeat_ticks) + 1,
        )?;
        at_least("inflight_messages_max", self.inflight_messages_max as u64, 1)?;
        at_least("inflight_bytes_max", self.inflight_bytes_max as u64, 1)
    }
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;

    use super::*;

    fn check(change: impl FnOnce(&mut Config)) -> Result<(), ConfigError> {
        let mut config = Config::new(1);
        change(&mut config);
        config.validate()
    }

    #[test]
    fn each_rule_is_checked() {
        assert_eq!(check(|_| ()), Ok(()));
        assert_eq!(check(|c| c.id = 0), Err(ConfigError::ZeroId));
        for (change, name) in [
            (
                Box::new(|c: &mut Config| c.heartbeat_ticks = 0) as Box<dyn FnOnce(&mut Config)>,
                "heartbeat_ticks",
            ),
            (Box::new(|c| c.election_ticks = 1), "election_ticks"),
            (Box::new(|c| c.inflight_messages_max = 0), "inflight_messages_max"),
            (Box::new(|c| c.inflight_bytes_max = 0), "inflight_bytes_max"),
        ] {
            assert!(
                matches!(check(change), Err(ConfigError::TooSmall { field, .. }) if field == name)
            );
        }
    }
}
