//! Decides what follows an attempt at a request. It has no clock, lock or socket: `send.rs` gathers
//! the facts, and acts.

use squall_raft::core::types::NodeId;

use crate::node::request::Attempt;

/// Where a write that may have run can be sent again without running twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repeatable {
    /// The write has no session.
    Nowhere,
    /// A `KvClient` has numbered it. After a split, that client repeats it.
    InGroup,
    /// This node has numbered it. The children of a split have copies of the parent's sessions.
    AlsoInChildren,
}

/// What is known about a request after an attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    pub repeatable: Repeatable,
    /// This attempt or an earlier one may have run the request.
    pub is_in_doubt: bool,
    /// The request is for keys, and so for whichever group has them.
    pub follows_keys: bool,
    /// This node already routes to a child of the group, which may never respond again.
    pub has_split: bool,
    /// The request's session comes from the node's pool, where it may have expired.
    pub has_pooled_session: bool,
    /// The request has waited for a leader for as long as it may.
    pub is_late: bool,
    /// The request has waited for a lock.
    pub has_queued: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Return the attempt's result, or the doubt about an earlier attempt.
    Return,
    /// Send the request to this node at once.
    Redirect(NodeId),
    /// Pause, and send it to the leader that this node knows then.
    AwaitLeader,
    /// Send it to the leader, where it waits for its turn.
    Queue,
    /// Wait for newer routes, and continue at the group's children.
    FollowSplit,
    /// Number the write in another session.
    RenewSession,
}

pub(super) fn next(attempt: &Attempt, facts: &Facts) -> Next {
    let may_repeat =
        |needed: &[Repeatable]| !facts.is_in_doubt || needed.contains(&facts.repeatable);
    let after_split = match facts.follows_keys && may_repeat(&[Repeatable::AlsoInChildren]) {
        true => Next::FollowSplit,
        false => Next::Return,
    };
    match attempt {
        // The parent's rejection does not show whether an earlier attempt has run. A child's copy
        // of the session does.
        Attempt::Rejected(_) if facts.is_in_doubt && facts.has_split => after_split,
        Attempt::Done(_) | Attempt::Rejected(_) => Next::Return,
        // Another session would not know whether an earlier attempt has run.
        Attempt::NoSession(_) if facts.has_pooled_session && !facts.is_in_doubt => {
            Next::RenewSession
        }
        Attempt::NoSession(_) => Next::Return,
        // A parent refuses before it looks at the session, so this ends no earlier doubt.
        Attempt::StaleRoute => after_split,
        _ if facts.has_split => after_split,
        // The time for a leader may have passed before the request met its first lock.
        Attempt::Locked if !facts.has_queued && !facts.is_in_doubt => Next::Queue,
        _ if facts.is_late => Next::Return,
        _ if !may_repeat(&[Repeatable::InGroup, Repeatable::AlsoInChildren]) => Next::Return,
        Attempt::Locked => Next::Queue,
        Attempt::NoLeader { hint: Some(leader), .. } => Next::Redirect(*leader),
        Attempt::NoLeader { hint: None, .. } | Attempt::InDoubt(_) => Next::AwaitLeader,
    }
}

#[cfg(test)]
mod tests {
    use squall_api::SessionError;
    use squall_client::execute::ExecuteFailure;

    use super::Next::{AwaitLeader, FollowSplit, Queue, Redirect, RenewSession, Return};
    use super::*;
    use crate::node::request::{Executed, NO_LEADER};

    const ATTEMPTS: [&str; 8] = [
        "done",
        "stale route",
        "no leader",
        "referred",
        "in doubt",
        "no session",
        "rejected",
        "locked",
    ];

    fn attempt(name: &str) -> Attempt {
        match name {
            "done" => Attempt::Done(Executed::default()),
            "stale route" => Attempt::StaleRoute,
            "no leader" => Attempt::NoLeader { hint: None, failure: NO_LEADER },
            "referred" => Attempt::NoLeader { hint: Some(2), failure: NO_LEADER },
            "in doubt" => Attempt::InDoubt(ExecuteFailure::Indefinite(String::new())),
            "no session" => Attempt::NoSession(SessionError::Expired { seq: 1 }),
            "rejected" => Attempt::Rejected(ExecuteFailure::OutOfMemory(String::new())),
            "locked" => Attempt::Locked,
            _ => panic!("{name} is no attempt"),
        }
    }

    /// Without words, the facts are those of a Redis client's write.
    fn facts(words: &str) -> Facts {
        let has = |word| words.split(' ').any(|given| given == word);
        Facts {
            repeatable: match (has("sessionless"), has("kvclient")) {
                (true, _) => Repeatable::Nowhere,
                (_, true) => Repeatable::InGroup,
                _ => Repeatable::AlsoInChildren,
            },
            is_in_doubt: has("doubt"),
            follows_keys: !has("fixed"),
            has_split: has("split"),
            has_pooled_session: has("pooled"),
            is_late: has("late"),
            has_queued: has("queued"),
        }
    }

    #[test]
    fn each_result_has_its_next_step() {
        for (name, words, expected) in [
            ("done", "doubt split late", Return),
            ("rejected", "", Return),
            ("rejected", "split", Return),
            // A new leader.
            ("no leader", "", AwaitLeader),
            ("no leader", "sessionless", AwaitLeader),
            ("no leader", "late", Return),
            ("referred", "", Redirect(2)),
            ("referred", "doubt kvclient", Redirect(2)),
            ("referred", "late", Return),
            ("in doubt", "doubt", AwaitLeader),
            ("in doubt", "doubt kvclient", AwaitLeader),
            ("in doubt", "doubt sessionless", Return),
            ("in doubt", "doubt late", Return),
            // A split.
            ("stale route", "", FollowSplit),
            ("stale route", "kvclient", FollowSplit),
            ("stale route", "sessionless", FollowSplit),
            ("stale route", "fixed", Return),
            ("no leader", "split", FollowSplit),
            ("no leader", "split late", FollowSplit),
            ("no leader", "split fixed", Return),
            ("referred", "split", FollowSplit),
            // A split, while the write is in doubt.
            ("stale route", "doubt", FollowSplit),
            ("stale route", "doubt kvclient", Return),
            ("rejected", "doubt split", FollowSplit),
            ("in doubt", "doubt split", FollowSplit),
            ("in doubt", "doubt split kvclient", Return),
            ("in doubt", "doubt split sessionless", Return),
            // A lock.
            ("locked", "late", Queue),
            ("locked", "queued doubt", Queue),
            ("locked", "queued late", Return),
            // A session that has expired.
            ("no session", "pooled", RenewSession),
            ("no session", "pooled doubt", Return),
            ("no session", "", Return),
        ] {
            assert_eq!(next(&attempt(name), &facts(words)), expected, "{name}, with: {words}");
        }
    }

    #[test]
    fn write_in_doubt_goes_only_where_its_number_is_known() {
        let words = ["sessionless", "kvclient", "fixed", "split", "pooled", "late"];
        for chosen in 0..1 << words.len() {
            let some = (0..words.len()).filter(|bit| chosen >> bit & 1 == 1).map(|bit| words[bit]);
            let facts = facts(&Vec::from_iter(some.chain(["doubt"])).join(" "));
            for name in ATTEMPTS {
                let is_safe = match next(&attempt(name), &facts) {
                    Return => true,
                    Redirect(_) | AwaitLeader | Queue => facts.repeatable != Repeatable::Nowhere,
                    FollowSplit => facts.repeatable == Repeatable::AlsoInChildren,
                    RenewSession => false,
                };
                assert!(is_safe, "{name}, with {facts:?}");
            }
        }
    }
}
