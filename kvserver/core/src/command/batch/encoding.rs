//! A batch in log entries, in snapshots and between nodes.
//!
//! ```text
//! database       u8
//! flags          u8       bit 0: RESP3; bits 1 and 2: the variant of `Waiting`; bit 3: a caller;
//!                         bit 4, only in a partition: the node has sought its scripts;
//!                         bit 5, from feature level 7 on: it may cross partitions
//! waiting        varints  `Allowed`: node id, run, token. `Absent`: a count, then node id and run
//! caller         varints  from feature level 5 on: run, client, tracks reads, length; the user.
//!                         In a partition, tracks reads plus twice the user's bytes elsewhere
//! trial steps    varint   0 if no call may be postponed
//! calls          varint   their number, then for each:
//!   number       varint   of the command in the table
//!   arguments    varint   their number without the name, then for each: varint length, bytes
//!   calls                 only for a transaction
//! ```

use alloc::sync::Arc;

use super::{Batch, Caller, Owner, Waiting};
use crate::codec::{put_bytes, put_varint, take_slice, take_varint};
use crate::command::prelude::*;
use crate::command::{Call, Spec};
use crate::store::DATABASES;

const IS_RESP3: u8 = 1 << 0;
const WAITING_NEVER: u8 = 0 << 1;
const WAITING_ALLOWED: u8 = 1 << 1;
const WAITING_CANCEL: u8 = 2 << 1;
const WAITING_ABSENT: u8 = 3 << 1;
const HAS_CALLER: u8 = 1 << 3;
const HAS_SOUGHT_SCRIPTS: u8 = 1 << 4;
const MAY_CROSS: u8 = 1 << 5;

/// Counts are untrusted: beyond these, memory grows only with the items that are present.
const RESERVED_CALLS_MAX: usize = 16;
const RESERVED_ARGUMENTS_MAX: u64 = 32;

impl Batch {
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.assert_invariants();
        out.extend([self.database, self.encoded_flags()]);
        self.waiting.encode(out);
        if let Some(caller) = &self.caller {
            caller.encode(out);
        }
        // One number stands for both fields. Without scripts, any positive one would do.
        let trial_steps = self.trial_steps.unwrap_or(Self::FIRST_TRIAL_STEPS);
        put_varint(out, if self.may_postpone { trial_steps } else { 0 });
        encode_calls(&self.calls, out);
    }

    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.bytes());
        self.encode(&mut out);
        out.into()
    }

    fn encoded_flags(&self) -> u8 {
        let mut flags = match self.waiting {
            Waiting::Never => WAITING_NEVER,
            Waiting::Allowed { .. } => WAITING_ALLOWED,
            Waiting::Cancel => WAITING_CANCEL,
            Waiting::Absent(_) => WAITING_ABSENT,
        };
        if self.protocol == Protocol::Resp3 {
            flags |= IS_RESP3;
        }
        if self.caller.is_some() {
            flags |= HAS_CALLER;
        }
        if self.may_cross() {
            flags |= MAY_CROSS;
        }
        if self.has_sought_scripts {
            flags |= HAS_SOUGHT_SCRIPTS;
        }
        flags
    }

    /// Decodes `rest`, which is a part of `whole`. The arguments share that memory.
    pub fn decode(whole: &Bytes, mut rest: &[u8]) -> Option<Self> {
        Self::take(whole, &mut rest).filter(|_| rest.is_empty())
    }

    /// As [`Self::decode`], and leaves what follows the batch.
    pub(crate) fn take(whole: &Bytes, rest: &mut &[u8]) -> Option<Self> {
        Self::take_into(Vec::new(), whole, rest)
    }

    /// As [`Self::take`], in the memory of the `calls` of an earlier batch.
    pub(crate) fn take_into(mut calls: Vec<Call>, whole: &Bytes, rest: &mut &[u8]) -> Option<Self> {
        let &[_database, flags] = rest.first_chunk()?;
        let head = Self::take_head(rest)?;
        take_calls(&mut calls, whole, rest, Within::Batch)?;
        Some(Self { calls, ..head }.with_may_cross(flags & MAY_CROSS != 0))
    }

    /// Takes what precedes the calls.
    pub(crate) fn take_head(rest: &mut &[u8]) -> Option<Self> {
        let &[database, flags] = rest.split_off(..2)? else { return None };
        if usize::from(database) >= DATABASES {
            return None;
        }
        let protocol = if flags & IS_RESP3 == 0 { Protocol::Resp2 } else { Protocol::Resp3 };
        let waiting =
            Waiting::take(flags & !(IS_RESP3 | HAS_CALLER | HAS_SOUGHT_SCRIPTS | MAY_CROSS), rest)?;
        let caller =
            if flags & HAS_CALLER == 0 { None } else { Some(Arc::new(Caller::take(rest)?)) };
        let trial_steps = take_varint(rest)?;
        let may_postpone = trial_steps > 0;
        Some(Self {
            caller,
            database,
            protocol,
            waiting,
            may_postpone,
            trial_steps: may_postpone.then_some(trial_steps),
            is_untouching: false,
            has_sought_scripts: flags & HAS_SOUGHT_SCRIPTS != 0,
            calls: Vec::new(),
        })
    }
}

impl Owner {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.node_id);
        put_varint(out, self.run);
    }

    pub(crate) fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Self { node_id: take_varint(rest)?, run: take_varint(rest)? })
    }
}

impl Waiting {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Waiting::Never | Waiting::Cancel => {}
            Waiting::Allowed { owner, token } => {
                owner.encode(out);
                put_varint(out, *token);
            }
            Waiting::Absent(owners) => {
                put_varint(out, owners.len() as u64);
                for owner in owners {
                    owner.encode(out);
                }
            }
        }
    }

    /// `variant` also has any unknown flags, which make it fail.
    fn take(variant: u8, rest: &mut &[u8]) -> Option<Self> {
        match variant {
            WAITING_NEVER => Some(Waiting::Never),
            WAITING_ALLOWED => {
                Some(Waiting::Allowed { owner: Owner::take(rest)?, token: take_varint(rest)? })
            }
            WAITING_CANCEL => Some(Waiting::Cancel),
            WAITING_ABSENT => {
                let mut owners = Vec::new();
                for _ in 0..take_varint(rest)? {
                    owners.push(Owner::take(rest)?);
                }
                Some(Waiting::Absent(owners))
            }
            _ => None,
        }
    }
}

impl Caller {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.run);
        put_varint(out, self.client);
        put_varint(out, self.bytes_elsewhere << 1 | u64::from(self.tracks_reads));
        put_bytes(out, &self.user);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        let (run, client, packed) = (take_varint(rest)?, take_varint(rest)?, take_varint(rest)?);
        let user = Bytes::copy_from_slice(take_slice(rest)?);
        Some(Self {
            run,
            client,
            tracks_reads: packed & 1 != 0,
            user,
            bytes_elsewhere: packed >> 1,
        })
    }
}

fn encode_calls(calls: &[Call], out: &mut Vec<u8>) {
    put_varint(out, calls.len() as u64);
    for call in calls {
        // The leader applies the call itself, and the length of its name counts in its budget.
        debug_assert!(call.args[0].eq_ignore_ascii_case(call.spec.word.as_bytes()));
        let after_name = call.args.get(1..).unwrap_or_default();
        put_varint(out, call.spec.number.into());
        put_varint(out, after_name.len() as u64);
        for argument in after_name {
            put_bytes(out, argument);
        }
        if call.is_transaction() {
            encode_calls(&call.inner, out);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Within {
    Batch,
    Transaction,
}

/// Replaces `calls`, and reuses their memory. On success they keep the invariants of [`Call`].
fn take_calls(
    calls: &mut Vec<Call>,
    whole: &Bytes,
    rest: &mut &[u8],
    within: Within,
) -> Option<()> {
    let count = usize::try_from(take_varint(rest)?).ok()?;
    calls.truncate(count);
    calls.reserve_exact(count.min(RESERVED_CALLS_MAX).saturating_sub(calls.len()));
    for position in 0..count {
        let spec = Spec::numbered(take_varint(rest)?)?;
        if position == calls.len() {
            calls.push(Call::plain(spec, Vec::new()));
        }
        let call = &mut calls[position];
        call.spec = spec;
        take_args(&mut call.args, whole, rest, spec)?;
        if call.is_transaction() {
            if within == Within::Transaction || call.args.len() < Call::TRANSACTION_ARGS_MIN {
                return None;
            }
            take_calls(&mut call.inner, whole, rest, Within::Transaction)?;
        } else if spec.accepts(call.args.len()) {
            call.inner.clear();
        } else {
            return None;
        }
    }
    Some(())
}

#[inline]
fn take_args(
    args: &mut Vec<Bytes>,
    whole: &Bytes,
    rest: &mut &[u8],
    spec: &'static Spec,
) -> Option<()> {
    let count = take_varint(rest)?;
    args.clear();
    args.reserve_exact(1 + count.min(RESERVED_ARGUMENTS_MAX) as usize);
    args.push(Bytes::from_static(spec.word.as_bytes()));
    for _ in 0..count {
        args.push(whole.slice_ref(take_slice(rest)?));
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(batch: &Batch) -> Bytes {
        let mut out = Vec::new();
        batch.encode(&mut out);
        out.into()
    }

    #[test]
    fn batch_keeps_nothing_of_the_calls_whose_memory_it_reuses() {
        let get = Call::of("get", &["k".into()]);
        let set = Call::of("set", &["k".into(), "v".into(), "nx".into()]);
        let args = vec![Bytes::new(); Call::TRANSACTION_ARGS_MIN];
        let spec = crate::command::Spec::numbered(44).unwrap();
        let mut transaction =
            Call { spec, args, inner: vec![set.clone(), get.clone()], is_unconfined: true };
        transaction.args[0] = spec.word.into();
        let lists = [vec![transaction, set.clone()], vec![get.clone()], vec![set, get], Vec::new()];
        for (earlier, calls) in lists.iter().flat_map(|it| lists.iter().map(move |next| (it, next)))
        {
            let bytes = encoded(&Batch { calls: calls.clone(), ..Batch::default() });
            let batch = Batch::take_into(earlier.clone(), &bytes, &mut &bytes[..]).unwrap();
            assert_eq!(encoded(&batch), bytes);
            assert!(batch.calls.iter().all(|call| call.is_transaction() || call.inner.is_empty()));
        }
    }

    #[test]
    fn batch_has_the_bytes_of_earlier_releases() {
        let caller =
            Caller { run: 7, client: 8, tracks_reads: true, user: "u".into(), bytes_elsewhere: 0 };
        let batch = Batch {
            caller: Some(Arc::new(caller)),
            database: 3,
            protocol: Protocol::Resp3,
            waiting: Waiting::Allowed { owner: Owner { node_id: 4, run: 5 }, token: 6 },
            may_postpone: true,
            calls: vec![Call::of("get", &["k".into()])],
            ..Batch::default()
        };
        let head = [3, 0b1011, 4, 5, 6, 7, 8, 1, 1, b'u'];
        let trial_steps = [0x80, 0x80, 0x80, 2];
        let calls = [1, 20, 1, 1, b'k'];
        let bytes = encoded(&batch);
        assert_eq!(bytes, [&head[..], &trial_steps, &calls].concat());
        assert_eq!(encoded(&Batch::decode(&bytes, &bytes).unwrap()), bytes);
    }
}
