//! The frames that stand in the place of a reply, and report what has become of a call.
//!
//! The session table and the RPC between nodes carry one frame for each call, and nothing else. So
//! markers are part of those formats. Only this file knows their frames, and it compares texts only
//! because released nodes store and send these. All other code uses
//! [`BatchOutcome`](crate::state_machine::BatchOutcome).

use squall_api::partitions::DATABASES;

use super::prelude::*;
use super::{Call, NeedsLog};

/// A command of connections, which no client can put into the log. Replicas of every release
/// execute it alike: it changes nothing, and has [`PLACEHOLDER_REPLY`].
const PLACEHOLDER: &str = "asking";
const PLACEHOLDER_REPLY: &str = "ERR 'asking' is not a command of the store";
const NEEDS_LOG_TO_WRITE: &str = "NEEDSLOG the command writes";
const NEEDS_LOG_TO_LOAD: &str = "NEEDSLOG the script must be loaded";
const ELSEWHERE: &str = "CROSSSLOT Script attempted to access a key that it has not declared: ";
/// These are the only item of a push. A reply with a receipt has more items.
const MOVED: i64 = 1;
const UNKNOWN_SCRIPT: i64 = 2;
const LOCKED: i64 = 3;
/// Plus the database in the bits from 16 on, and the slot below them.
const STRAYED: i64 = 1 << 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Marker {
    /// The call is blocked or postponed, or follows another marker.
    Pending,
    NeedsLog(NeedsLog),
    /// The group does not have the call's keys.
    Moved,
    UnknownScript,
    Locked,
    Strayed(Place),
    /// The call was a [placeholder](Call::placeholder).
    Placeholder,
    /// A script without declared keys was undone, because another partition has its first key.
    Elsewhere(Place),
}

/// A slot of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub database: u8,
    pub slot: u16,
}

impl Marker {
    pub fn encode(self) -> Frame {
        match self {
            Marker::Pending => Frame::Push(Vec::new()),
            Marker::Moved => Frame::Push(vec![MOVED.into()]),
            Marker::Locked => Frame::Push(vec![LOCKED.into()]),
            Marker::Strayed(Place { database, slot }) => {
                Frame::Push(vec![(STRAYED | i64::from(database) << 16 | i64::from(slot)).into()])
            }
            Marker::UnknownScript => Frame::Push(vec![UNKNOWN_SCRIPT.into()]),
            Marker::NeedsLog(NeedsLog::Writes) => Frame::error(NEEDS_LOG_TO_WRITE),
            Marker::NeedsLog(NeedsLog::LoadsScript) => Frame::error(NEEDS_LOG_TO_LOAD),
            Marker::Placeholder => Frame::error(PLACEHOLDER_REPLY),
            Marker::Elsewhere(Place { database, slot }) => {
                error!("{ELSEWHERE}database {database}, slot {slot}")
            }
        }
    }

    /// Returns `None` for a reply. A script can imitate the markers that are errors.
    #[inline]
    pub fn decode(frame: &Frame) -> Option<Self> {
        match frame {
            Frame::Push(items) => match items[..] {
                [] => Some(Marker::Pending),
                [Frame::Integer(MOVED)] => Some(Marker::Moved),
                [Frame::Integer(LOCKED)] => Some(Marker::Locked),
                [Frame::Integer(UNKNOWN_SCRIPT)] => Some(Marker::UnknownScript),
                [Frame::Integer(packed @ STRAYED..)] => {
                    let database = (packed >> 16) as u8 % DATABASES;
                    Some(Marker::Strayed(Place { database, slot: packed as u16 }))
                }
                _ => None,
            },
            Frame::Error(text) => Self::decode_error(text),
            _ => None,
        }
    }

    fn decode_error(text: &str) -> Option<Self> {
        match text {
            NEEDS_LOG_TO_WRITE => Some(Marker::NeedsLog(NeedsLog::Writes)),
            NEEDS_LOG_TO_LOAD => Some(Marker::NeedsLog(NeedsLog::LoadsScript)),
            PLACEHOLDER_REPLY => Some(Marker::Placeholder),
            _ => {
                let place = text.strip_prefix(ELSEWHERE)?.strip_prefix("database ")?;
                let (database, slot) = place.split_once(", slot ")?;
                let database = database_index(database.as_bytes()).ok()? as u8;
                Some(Marker::Elsewhere(Place { database, slot: slot.parse().ok()? }))
            }
        }
    }
}

impl Call {
    /// Returns a call without effect, which keeps the position of another one in a batch.
    ///
    /// A batch of placeholders with the number of an earlier request fetches the replies of that
    /// request. If there are none, it uses up the number, so that the request never runs.
    pub fn placeholder() -> Self {
        Call::of(PLACEHOLDER, &[])
    }

    pub fn is_placeholder(&self) -> bool {
        self.spec.name == PLACEHOLDER
    }
}

/// The released form of the [`Place`] at which a script must run again. No node uses it.
pub struct Elsewhere {
    pub database: u8,
    pub slot: u16,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_have_the_frames_that_earlier_releases_send() {
        let elsewhere = "CROSSSLOT Script attempted to access a key that it has not declared: \
                         database 3, slot 15495";
        for (marker, frame) in [
            (Marker::Pending, Frame::Push(vec![])),
            (Marker::Moved, Frame::Push(vec![Frame::Integer(1)])),
            (Marker::UnknownScript, Frame::Push(vec![Frame::Integer(2)])),
            (Marker::Placeholder, Frame::error("ERR 'asking' is not a command of the store")),
            (Marker::Elsewhere(Place { database: 3, slot: 15495 }), Frame::error(elsewhere)),
        ] {
            assert_eq!(marker.encode(), frame);
            assert_eq!(Marker::decode(&frame), Some(marker));
        }
    }
}
