//! Calls that are executed together, and their encoding in log entries and between nodes.
//!
//! ```text
//! database       u8
//! flags          u8       bit 0: RESP3; bits 1 and 2: the variant of `Waiting`; bit 3: a caller
//! waiting        varints  `Allowed`: node, start, token. `Absent`: a count, then node and start
//! caller         varints  from feature level 5 on: run, client, tracks reads, length; the user
//! script steps   varint
//! calls          varint   their number, then for each:
//!   number       varint   of the command in the table
//!   arguments    varint   their number without the name, then for each: varint length, bytes
//!   calls                 only for a transaction
//! ```

use alloc::sync::Arc;

use squall_api::features::{LEVEL_FIRST, TYPES, USERS};

use super::prelude::*;
use super::{Call, Spec};
use crate::codec::{put_bytes, put_varint, take_slice, take_varint};
use crate::store::DATABASES;

/// One run of a node's process: its id and a random number. Blocked clients end with it.
pub type Owner = (u64, u64);

/// The reply to a call that is not done: it waits, or is postponed. No command replies so.
pub const PENDING: Frame = Frame::Push(Vec::new());

/// The role of a batch for blocked clients; see `state_machine/waiters.rs`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Waiting {
    #[default]
    Never,
    /// Its only call may wait. The owner finds the connection by the token.
    Allowed { owner: Owner, token: u64 },
    /// Repeats such a request, and ends its wait.
    Cancel,
    /// The leader cannot reach these owners, and has reached all others.
    Absent(Vec<Owner>),
}

/// The client behind a batch. Present only if replicas must check its user, or it tracks keys.
#[derive(Debug, Default)]
pub struct Caller {
    /// The random part of its node's [`Owner`].
    pub run: u64,
    pub client: u64,
    pub tracks_reads: bool,
    pub user: Bytes,
}

#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub caller: Option<Arc<Caller>>,
    pub database: u8,
    pub protocol: Protocol,
    pub waiting: Waiting,
    /// A script that needs more steps is undone, and is [`PENDING`] with all calls after it.
    /// 0 for no such bound.
    /// Any limit also lets a batch leave the calls after large replies or writes [`PENDING`].
    pub script_steps: u64,
    /// `CLIENT NO-TOUCH`. It is not encoded, so it holds only for reads at the client's node.
    pub is_untouching: bool,
    pub calls: Vec<Call>,
}

impl From<Vec<Vec<Bytes>>> for Batch {
    fn from(commands: Vec<Vec<Bytes>>) -> Self {
        Self { calls: commands.into_iter().map(Call::unchecked).collect(), ..Self::default() }
    }
}

impl Batch {
    pub fn flatten(&self) -> Vec<Vec<Bytes>> {
        self.calls.iter().map(Call::flatten).collect()
    }

    /// Whether any call has any of these flags.
    pub fn has(&self, flags: u32) -> bool {
        self.calls.iter().flat_map(Call::all).any(|call| call.spec.has(flags))
    }

    /// Returns the lowest feature level at which all members understand it.
    pub fn level(&self) -> u32 {
        let of_head = if self.caller.is_some() {
            USERS
        } else if self.database != 0 || self.waiting != Waiting::Never {
            TYPES
        } else {
            LEVEL_FIRST
        };
        self.calls.iter().map(Call::level).fold(of_head, u32::max)
    }

    pub fn cost(&self) -> usize {
        self.calls.iter().map(Call::cost).sum()
    }

    /// Estimates the encoded size of its arguments.
    pub fn bytes(&self) -> usize {
        let own = |call: &Call| call.args.iter().map(|argument| argument.len() + 3).sum::<usize>();
        self.calls.iter().map(|call| own(call) + call.inner.iter().map(own).sum::<usize>()).sum()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let (variant, numbers) = match &self.waiting {
            Waiting::Never => (0, Vec::new()),
            Waiting::Allowed { owner, token } => (1, vec![owner.0, owner.1, *token]),
            Waiting::Cancel => (2, Vec::new()),
            Waiting::Absent(owners) => {
                let numbers = owners.iter().flat_map(|owner| [owner.0, owner.1]);
                (3, core::iter::once(owners.len() as u64).chain(numbers).collect())
            }
        };
        let flags = u8::from(self.caller.is_some()) << 3 | variant << 1;
        out.extend([self.database, flags | u8::from(self.protocol == Protocol::Resp3)]);
        numbers.into_iter().for_each(|number| put_varint(out, number));
        if let Some(caller) = &self.caller {
            for number in [caller.run, caller.client, caller.tracks_reads.into()] {
                put_varint(out, number);
            }
            put_bytes(out, &caller.user);
        }
        put_varint(out, self.script_steps);
        encode_calls(&self.calls, out);
    }

    /// Takes what precedes the calls.
    pub fn take_head(rest: &mut &[u8]) -> Option<Self> {
        let (database, flags) = (*rest.split_off_first()?, *rest.split_off_first()?);
        let mut number = || take_varint(rest);
        let waiting = match (flags & !8) >> 1 {
            0 => Waiting::Never,
            1 => Waiting::Allowed { owner: (number()?, number()?), token: number()? },
            2 => Waiting::Cancel,
            3 => Waiting::Absent(
                (0..number()?).map(|_| number().zip(number())).collect::<Option<_>>()?,
            ),
            _ => return None,
        };
        let protocol = if flags & 1 == 0 { Protocol::Resp2 } else { Protocol::Resp3 };
        let mut caller = None;
        if flags & 8 != 0 {
            let (run, client, tracks_reads) = (number()?, number()?, number()? != 0);
            let user = Bytes::copy_from_slice(take_slice(rest)?);
            caller = Some(Arc::new(Caller { run, client, tracks_reads, user }));
        }
        let script_steps = take_varint(rest)?;
        let head = Self { caller, database, protocol, waiting, script_steps, ..Self::default() };
        (usize::from(database) < DATABASES).then_some(head)
    }

    /// Decodes `rest`, which is the end of `whole`. The arguments share that memory.
    pub fn decode(whole: &Bytes, mut rest: &[u8]) -> Option<Self> {
        let mut batch = Self::take_head(&mut rest)?;
        batch.calls = take_calls(whole, &mut rest, true)?;
        rest.is_empty().then_some(batch)
    }
}

fn encode_calls(calls: &[Call], out: &mut Vec<u8>) {
    put_varint(out, calls.len() as u64);
    for call in calls {
        put_varint(out, call.spec.number.into());
        put_varint(out, call.args.len().saturating_sub(1) as u64);
        call.args.iter().skip(1).for_each(|argument| put_bytes(out, argument));
        if call.is_transaction() {
            encode_calls(&call.inner, out);
        }
    }
}

fn take_calls(whole: &Bytes, rest: &mut &[u8], is_top: bool) -> Option<Vec<Call>> {
    // Counts are untrusted: memory grows only with the items that are present.
    let count = take_varint(rest)?;
    let mut calls = Vec::with_capacity(count.min(16) as usize);
    for _ in 0..count {
        let (spec, count) = (Spec::numbered(take_varint(rest)?)?, take_varint(rest)?);
        let mut call =
            Call { spec, args: Vec::with_capacity(count.min(32) as usize + 1), inner: Vec::new() };
        call.args.push(Bytes::from_static(spec.word.as_bytes()));
        for _ in 0..count {
            call.args.push(whole.slice_ref(take_slice(rest)?));
        }
        if call.is_transaction() {
            call.inner = (is_top && count > 0).then(|| take_calls(whole, rest, false))??;
        } else {
            spec.check_arity(call.args.len()).ok()?;
        }
        calls.push(call);
    }
    Some(calls)
}
