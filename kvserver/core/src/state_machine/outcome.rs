//! What a batch returns to its client, and how that is stored and sent.
//!
//! The session table and the RPC between nodes carry one frame for each call. A call without a
//! reply gets a marker there; see `command/marker.rs`.
//!
//! [`NOT_KEPT`] is no marker, but an error for clients. It counts as a stop only for a blocking
//! command, whose node has another way to the reply.

use core::ops::ControlFlow;

use super::sessions::NOT_KEPT;
use crate::command::prelude::*;
use crate::command::{Batch, Call, Marker, NeedsLog, Obstacle, Place, Waiting};

/// The result of a batch.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct BatchOutcome {
    /// The replies of the first calls; those of all calls unless there is a `stop`.
    pub replies: Vec<Frame>,
    /// Why the next call has no reply. The calls after that one have not run.
    pub stop: Option<Stop>,
}

/// Why a call of a batch has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stop {
    /// The only call waits for a key. A [`Wakeup`](super::Wakeup) or a retry brings the reply.
    Blocked,
    /// The call has had no effect, and must be sent again; see [`Batch::may_postpone`].
    Postponed,
    /// The batch ran as a read, and must be proposed as a whole.
    NeedsLog(NeedsLog),
    /// The only call, a blocking one, has run before, and its reply was too long for the session.
    /// Its node has also received that reply in a [`Wakeup`](super::Wakeup).
    ReplyNotKept,
    /// The group does not have the keys, so this attempt has not run. An earlier attempt of the
    /// request may have run before the group has split.
    Moved,
    /// The call has had no effect: it names a script that only another partition may have.
    UnknownScript,
    /// No partition has all that the calls need to run as one, so none has run. The only reply is
    /// the error. No group returns it, but the node that routes.
    Refused,
    /// No call has run, and the session has no record: the store has grown too much since the
    /// request's admission. The leader admits it again, so no other node sees this.
    Outgrown,
    /// The call and those after it have not run, and the connection must divide them among the
    /// partitions again. No group returns it, but the node that routes.
    Divided,
    /// No call has run, and the session has no record: a request across partitions has locked a
    /// key. The request waits at the leader, and runs again.
    Locked,
    /// The call has had no effect: its script needs another partition, beginning at this place.
    /// See [`Batch::may_cross`].
    Strayed(Place),
}

impl From<Obstacle> for Stop {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Lock => Stop::Locked,
            Obstacle::Border(place) => Stop::Strayed(place),
        }
    }
}

impl BatchOutcome {
    /// Creates the outcome of a batch whose calls have all replied.
    #[inline]
    pub fn complete(replies: Vec<Frame>) -> Self {
        Self { replies, stop: None }
    }

    #[inline]
    pub fn stopped(replies: Vec<Frame>, stop: Stop) -> Self {
        Self { replies, stop: Some(stop) }
    }

    /// Creates the outcome of calls that had to run as one, and have not run.
    pub fn refused(error: Frame, batch: &Batch) -> Self {
        Self { replies: vec![error], stop: (batch.calls.len() > 1).then_some(Stop::Refused) }
    }

    /// Runs `calls` in order, up to the first one that stops.
    #[inline]
    pub(super) fn collect(
        calls: &[Call],
        mut run: impl FnMut(&Call) -> ControlFlow<Stop, Frame>,
    ) -> Self {
        let mut replies = Vec::with_capacity(calls.len());
        for call in calls {
            match run(call) {
                ControlFlow::Continue(reply) => replies.push(reply),
                ControlFlow::Break(stop) => return Self::stopped(replies, stop),
            }
        }
        Self::complete(replies)
    }

    /// Whether the number of replies is possible for `batch`. Another node's may not be.
    #[inline]
    pub fn fits(&self, batch: &Batch) -> bool {
        match self.stop {
            None => self.replies.len() == batch.calls.len(),
            Some(_) => self.replies.len() < batch.calls.len(),
        }
    }

    /// Returns one frame for each call of `batch`.
    #[inline]
    pub fn encode(mut self, batch: &Batch) -> Vec<Frame> {
        self.append_markers(batch);
        self.replies
    }

    /// Lends the frames of [`Self::encode`] to `read`, without a copy of the replies.
    #[inline]
    pub(super) fn with_encoded(&mut self, batch: &Batch, read: impl FnOnce(&[Frame])) {
        let replies = self.replies.len();
        self.append_markers(batch);
        read(&self.replies);
        self.replies.truncate(replies);
    }

    #[inline]
    fn append_markers(&mut self, batch: &Batch) {
        let Some(stop) = self.stop else { return };
        let pending = Marker::Pending.encode();
        self.replies.push(match stop {
            Stop::Blocked | Stop::Postponed | Stop::Refused | Stop::Outgrown | Stop::Divided => {
                pending.clone()
            }
            Stop::NeedsLog(reason) => Marker::NeedsLog(reason).encode(),
            Stop::ReplyNotKept => NOT_KEPT,
            Stop::Locked => Marker::Locked.encode(),
            Stop::Strayed(place) => Marker::Strayed(place).encode(),
            Stop::Moved => Marker::Moved.encode(),
            Stop::UnknownScript => Marker::UnknownScript.encode(),
        });
        self.replies.resize(self.replies.len().max(batch.calls.len()), pending);
    }

    /// Reverses [`Self::encode`] for a batch that ran in the log.
    pub fn decode(mut frames: Vec<Frame>, batch: &Batch) -> Self {
        let may_block = batch.waiting != Waiting::Never;
        if may_block && frames == [NOT_KEPT] {
            return Self::stopped(Vec::new(), Stop::ReplyNotKept);
        }
        let mut stop = None;
        while frames.pop_if(|frame| Marker::decode(frame) == Some(Marker::Pending)).is_some() {
            stop = Some(if may_block { Stop::Blocked } else { Stop::Postponed });
        }
        let marked = match frames.last().and_then(Marker::decode) {
            Some(Marker::Locked) => Stop::Locked,
            Some(Marker::Strayed(place)) => Stop::Strayed(place),
            Some(Marker::Moved) => Stop::Moved,
            Some(Marker::UnknownScript) => Stop::UnknownScript,
            _ => return Self { replies: frames, stop },
        };
        frames.pop();
        Self::stopped(frames, marked)
    }

    /// Reverses [`Self::encode`] for a batch that ran as a read. A script that imitates the marker
    /// only makes itself run again in the log, where its reply counts as it is.
    pub fn decode_read(frames: Vec<Frame>, batch: &Batch) -> Self {
        let mut outcome = Self::decode(frames, batch);
        if let Some(Marker::NeedsLog(reason)) = outcome.replies.last().and_then(Marker::decode) {
            outcome.replies.pop();
            outcome.stop = Some(Stop::NeedsLog(reason));
        }
        outcome
    }

    /// Returns where `batch` must run again, if it is a script without declared keys that has met a
    /// key of another partition first. The script was undone.
    #[inline]
    pub fn place_of_first_key(&self, batch: &Batch) -> Option<Place> {
        let (None, [call], [reply]) = (self.stop, &batch.calls[..], &self.replies[..]) else {
            return None;
        };
        let Marker::Elsewhere(place) = Marker::decode(reply)? else { return None };
        (call.runs_script() && call.keys().next().is_none()).then_some(place)
    }

    /// Whether a [placeholder](Call::placeholder) has run in the position of the first call.
    pub fn begins_with_placeholder(&self) -> bool {
        self.replies.first().is_some_and(is_of_placeholder)
    }

    /// Puts `reply` wherever a placeholder has run in the position of one of `calls` that is none.
    /// That may have been in an earlier attempt of the request.
    pub fn replace_placeholders(&mut self, calls: &[Call], reply: &Frame) {
        for (own, call) in self.replies.iter_mut().zip(calls) {
            if is_of_placeholder(own) && !call.is_placeholder() {
                own.clone_from(reply);
            }
        }
    }

    /// Takes the replies, with `None` where a placeholder has run.
    pub fn take_replies(&mut self) -> impl Iterator<Item = Option<Frame>> + use<> {
        let replies = core::mem::take(&mut self.replies).into_iter();
        replies.map(|reply| (!is_of_placeholder(&reply)).then_some(reply))
    }
}

fn is_of_placeholder(reply: &Frame) -> bool {
    Marker::decode(reply) == Some(Marker::Placeholder)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(calls: usize, waiting: Waiting) -> Batch {
        Batch { calls: vec![Call::of("ping", &[]); calls], waiting, ..Batch::default() }
    }

    #[test]
    fn stops_have_the_frames_that_earlier_releases_send() {
        let pending = || Frame::Push(Vec::new());
        let pipeline = batch(3, Waiting::Never);
        let blocking = batch(1, Waiting::Cancel);
        let writes = Frame::error("NEEDSLOG the command writes");
        let loads = Frame::error("NEEDSLOG the script must be loaded");
        for (batch, stop, markers) in [
            (&pipeline, Stop::Postponed, vec![pending(), pending()]),
            (&pipeline, Stop::NeedsLog(NeedsLog::Writes), vec![writes, pending()]),
            (&pipeline, Stop::NeedsLog(NeedsLog::LoadsScript), vec![loads, pending()]),
            (&blocking, Stop::Blocked, vec![pending()]),
            (&blocking, Stop::ReplyNotKept, vec![NOT_KEPT]),
        ] {
            let replies = vec![Frame::OK; batch.calls.len() - markers.len()];
            let frames = [replies.clone(), markers].concat();
            let outcome = BatchOutcome::stopped(replies, stop);
            assert_eq!(outcome.clone().encode(batch), frames);
            assert_eq!(BatchOutcome::decode_read(frames, batch), outcome);
        }
    }

    #[test]
    fn errors_of_a_logged_pipeline_are_replies() {
        for error in [Marker::NeedsLog(NeedsLog::Writes).encode(), NOT_KEPT] {
            let outcome = BatchOutcome::decode(vec![error.clone()], &batch(1, Waiting::Never));
            assert_eq!(outcome, BatchOutcome::complete(vec![error]));
        }
    }
}
