//! Format 3 of a log entry: a *bundle* of several clients' requests.
//!
//! They run in order, each as if it were an entry of format 2 with the bundle's time and limits.
//! The head has no session, trace or level, and is followed by:
//!
//! ```text
//! requests     varint   their number, at least 2, then for each:
//!   client id  16 bytes, little-endian
//!   seq        varint, at least 1
//!   batch
//! ```

use alloc::vec::Vec;
use core::borrow::Borrow;
use core::ops::Range;

use bytes::Bytes;

use super::ProposalError::{self, Malformed};
use super::{
    Entry, HEAD_BYTES, Head, MALFORMED_BATCH, Proposal, VERSION, VERSION_BUNDLE, put_session,
    take_key, take_number, take_session,
};
use crate::codec;
use crate::command::{Batch, Call};

/// An estimate for a request without its arguments.
const REQUEST_HEAD_BYTES: usize = 32;

/// Decodes the requests of a bundle one by one, so that each reuses the memory of the one before.
/// It ends after an error.
pub struct EncodedBundle<'a> {
    entry: &'a Bytes,
    head: Head,
    /// The requests that follow, and their positions.
    rest: &'a [u8],
    positions: Range<u32>,
    /// The memory for the next request.
    spare_calls: Vec<Call>,
}

impl<'a> EncodedBundle<'a> {
    /// Returns `None` for an entry of another format.
    pub fn of(entry: &'a Bytes) -> Result<Option<Self>, ProposalError> {
        if entry.first() != Some(&VERSION_BUNDLE) {
            return Ok(None);
        }
        let mut rest = &entry[..];
        let head = Head::take(&mut rest)?;
        let Ok(count @ 2..) = u32::try_from(take_number(&mut rest)?) else {
            return Err(Malformed("a number of requests out of range"));
        };
        Ok(Some(Self { entry, head, rest, positions: 0..count, spare_calls: Vec::new() }))
    }

    /// Takes back a request that has run.
    #[doc(hidden)]
    pub fn recycle(&mut self, request: Entry) {
        self.spare_calls = request.proposal.commands.calls;
    }

    fn take(&mut self, position: u32) -> Result<Entry, ProposalError> {
        let session = Some(take_session(&mut self.rest)?);
        let calls = core::mem::take(&mut self.spare_calls);
        let batch = Batch::take_into(calls, self.entry, &mut self.rest).ok_or(MALFORMED_BATCH)?;
        if self.positions.is_empty() && !self.rest.is_empty() {
            return Err(Malformed("bytes after the end"));
        }
        let proposal = Proposal { session, ..self.head.proposal }.map(|()| batch);
        Ok(Entry::admitted(proposal, self.head.admission, position))
    }
}

impl Iterator for EncodedBundle<'_> {
    type Item = Result<Entry, ProposalError>;

    fn next(&mut self) -> Option<Self::Item> {
        let position = self.positions.next()?;
        Some(self.take(position).inspect_err(|_| self.positions = 0..0))
    }
}

/// Returns the database of the next request, and the first argument of each command that follows.
/// Stops at a transaction, and at malformed bytes.
pub(in crate::state_machine) fn prefetched_keys<'a>(
    bundle: &EncodedBundle<'a>,
) -> Option<(u8, impl Iterator<Item = &'a [u8]> + use<'a>)> {
    let skip_to_calls = |rest: &mut &[u8]| {
        take_session(rest).ok()?;
        Some((Batch::take_head(rest)?.database, codec::take_varint(rest)?))
    };
    let mut rest = bundle.rest;
    let (database, mut calls_left) = skip_to_calls(&mut rest)?;
    let next_key = move || {
        while calls_left == 0 {
            (_, calls_left) = skip_to_calls(&mut rest)?;
        }
        calls_left -= 1;
        take_key(VERSION, &mut rest)
    };
    Some((database, core::iter::from_fn(next_key)))
}

impl Entry {
    /// Decodes a log entry of any format into its requests, of which it has at least one.
    pub fn decode_all(entry: &Bytes) -> Result<Vec<Self>, ProposalError> {
        match EncodedBundle::of(entry)? {
            Some(bundle) => bundle.collect(),
            None => Ok(vec![Self::decode(entry)?]),
        }
    }
}

impl<Commands: Borrow<Batch>> Entry<Commands> {
    /// Encodes requests as one log entry: of format 2 for one, and as a bundle for several.
    ///
    /// # Panics
    /// Without a request. Also if one of several lacks a session, has a trace or a level, or has
    /// another time or position than [`Entry::decode_all`] would give it.
    pub fn encode_all(requests: &[Self]) -> Bytes {
        let first = requests[0].borrowed();
        if requests.len() == 1 {
            return first.proposal.encode_admitted(first.admission());
        }
        let bytes: usize =
            requests.iter().map(|request| REQUEST_HEAD_BYTES + request.batch().bytes()).sum();
        let mut out = Vec::with_capacity(HEAD_BYTES + bytes);
        let shared = Proposal { session: None, ..first.proposal };
        shared.put_head(VERSION_BUNDLE, first.admission(), &mut out);
        codec::put_varint(&mut out, requests.len() as u64);
        for (position, request) in (0..).zip(requests) {
            let Proposal { session: Some(session), trace: None, level: None, now_ms, .. } =
                request.proposal
            else {
                panic!("a bundled request has a session, and no trace or level");
            };
            assert_eq!((request.position, now_ms), (position, shared.now_ms));
            put_session(session, &mut out);
            request.batch().encode(&mut out);
        }
        // The log keeps the entry in memory, and the estimate is generous.
        out.shrink_to_fit();
        out.into()
    }
}
