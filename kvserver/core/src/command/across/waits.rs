//! The parts of a blocking command whose keys are in several partitions.
//!
//! No partition can serve it. So its node runs it without waiting, and between such attempts leaves
//! a *listener* at each key. That only wakes the client; see `state_machine/waiters/listeners.rs`.

use squall_api::features::LEVEL;

use super::Composite;
use crate::command::data_types::stream::{ReadOptions, next_idle_ms, parse_id};
use crate::command::prelude::*;
use crate::command::{Blocking, Call, Group, Internal, Owner, Wait, flag};
use crate::cross::{Encoded, encoded_enum, encoded_struct};
use crate::store::types::Stream;
use crate::store::types::stream::Id;

/// The first item of the push that [`Call::scattered`] returns.
const SCATTERED: Frame = Frame::status("SCATTERED");

/// What a listener waits for at its key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wanted {
    Element,
    Member,
    Entry { after: Bytes },
    Delivery { group: Bytes, claim_idle_ms: Option<u64> },
}

/// The argument of `listen key listener`. A repetition keeps the listener's place in the queue.
pub struct Listener {
    pub owner: Owner,
    /// Identifies the blocking command at its owner.
    pub token: u64,
    /// That of the key among the command's.
    pub position: u64,
    /// `None` removes the listener.
    pub wanted: Option<Wanted>,
}

encoded_enum!(Wanted {
    0 => Element,
    1 => Member,
    2 => Entry { after },
    3 => Delivery { group, claim_idle_ms }
});
encoded_struct!(Owner { node_id, run });
encoded_struct!(Listener { owner, token, position, wanted });

impl Listener {
    pub fn at(&self, key: Bytes) -> Call {
        Call::internal(Internal::Listen, [key, self.encode()])
    }

    /// Returns `None` for a call of another command.
    pub(crate) fn of(call: &Call) -> Option<Self> {
        call.is_internal(Internal::Listen).then(|| Self::decode(&call.args[2]))?
    }
}

/// `listen key listener`. The state machine takes the wait, and the request ends at once.
pub fn listen(args: &[Bytes]) -> Parsed<impl Update> {
    let listener = Listener::decode(&args[2]).ok_or(SYNTAX_ERROR)?;
    Ok(move |db: &mut Writer| {
        // A slice would keep a whole message between nodes in memory.
        let args = Vec::from_iter(args.iter().map(|it| Bytes::copy_from_slice(it)));
        let value_type = listener.wanted.as_ref().map_or(Type::List, Wanted::value_type);
        let keys = vec![args[1].clone()];
        db.blocking =
            Blocking::Waits(Wait { keys, value_type, timeout_ms: None, retry_ms: None, args });
        Ok(Frame::OK)
    })
}

impl Wanted {
    fn value_type(&self) -> Type {
        match self {
            Wanted::Element => Type::List,
            Wanted::Member => Type::SortedSet,
            Wanted::Entry { .. } | Wanted::Delivery { .. } => Type::Stream,
        }
    }

    /// Returns how many such listeners should try `key` now. Those that take something try in turn.
    pub(crate) fn supply(&self, db: Reader, key: &Bytes) -> usize {
        let stream = || db.find::<Stream>(key).ok().flatten();
        match self {
            Wanted::Element | Wanted::Member => {
                usize::from(db.record(key).is_some_and(|it| it.value_type() == self.value_type()))
            }
            Wanted::Entry { after } => match stream().zip(parse_id(after).ok()) {
                Some((stream, after)) if stream.after(after).next().is_some() => usize::MAX,
                _ => 0,
            },
            Wanted::Delivery { group, .. } => {
                // A reader also learns that its group is gone.
                let is_drained = stream().is_some_and(|stream| {
                    stream.group(group).is_some_and(|group| {
                        stream.after(group.last_id).next().is_none()
                            && group.undelivered().next().is_none()
                    })
                });
                usize::from(!is_drained)
            }
        }
    }

    /// Returns the log time from which `key` has something without a further change.
    pub(crate) fn due_ms(&self, db: Reader, key: &Bytes) -> Option<u64> {
        let &Wanted::Delivery { ref group, claim_idle_ms } = self else { return None };
        let (idle_ms, stream) = (claim_idle_ms?, db.find::<Stream>(key).ok()??);
        // Only the client's next try orders them.
        if let Some(unordered) = stream.group(group).filter(|it| !it.is_ordered_by_delivery()) {
            let pending = unordered.pending_in(Id::MIN..=Id::MAX, None);
            let oldest_ms = pending.map(|it| it.delivered_ms).min()?;
            return Some(oldest_ms.saturating_add(idle_ms).max(db.now_ms + 1));
        }
        let keys = core::slice::from_ref(key);
        next_idle_ms(db, &ReadOptions { group, claim_idle_ms, keys, ..ReadOptions::default() })
    }
}

impl Call {
    /// Returns what this blocking command gets instead of a reply if no partition has all its keys.
    /// That names the command, because a wait before a split may have resolved its `$`.
    pub fn scattered(&self) -> Frame {
        // Only the leader has the name as the client has spelled it.
        let head = [SCATTERED, Frame::bulk(self.spec.word)];
        Frame::Push(head.into_iter().chain(self.args[1..].iter().map(Frame::from)).collect())
    }

    /// Reverses [`Self::scattered`].
    pub fn of_scattered(reply: &Frame) -> Option<Call> {
        let Frame::Push(items) = reply else { return None };
        let bytes = |item: &Frame| if let Frame::Bulk(it) = item { Some(it.clone()) } else { None };
        let args =
            items.strip_prefix(&[SCATTERED])?.iter().map(bytes).collect::<Option<Vec<_>>>()?;
        (!args.is_empty()).then(|| Call::find(args).ok())?
    }

    /// Whether it pops from the first of its keys that exists.
    pub fn pops_first(&self) -> bool {
        matches!(Composite::of(self), Some(Composite::PopFirst { .. }))
    }

    /// Returns the keys at which a blocking command waits. An `XREAD` must have plain ids.
    pub fn wanted(&self) -> Vec<(Bytes, Wanted)> {
        if self.spec.group != Group::Stream {
            let is_list = self.spec.group == Group::List;
            let wanted = if is_list { Wanted::Element } else { Wanted::Member };
            let sources = self.spec.keys[0].positions(&self.args);
            return sources.map(|at| (self.args[at].clone(), wanted.clone())).collect();
        }
        let read @ ReadOptions { group, claim_idle_ms, .. } =
            ReadOptions::parse(&self.args, LEVEL).unwrap_or_default();
        let wanted = |id: &Bytes| match self.spec.has(flag::WRITE) {
            true => Wanted::Delivery { group: Bytes::copy_from_slice(group), claim_idle_ms },
            false => Wanted::Entry { after: id.clone() },
        };
        read.streams().map(|(key, id)| (key.clone(), wanted(id))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scattered_reply_is_equal_on_all_replicas_and_names_its_command() {
        let [sent, decoded] =
            ["BLPOP", "blpop"].map(|name| Call::of(name, &["a", "b", "0"].map(Bytes::from)));
        assert_eq!(sent.scattered(), decoded.scattered());
        assert_eq!(Call::of_scattered(&sent.scattered()).unwrap().args, decoded.args);
    }
}
