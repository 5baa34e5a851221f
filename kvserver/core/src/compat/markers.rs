//! The released ways to recognize markers. The server uses the methods of `BatchOutcome`.

use crate::command::prelude::*;
use crate::command::{Call, Elsewhere, Marker, Place, Shortage};
use crate::state_machine::BatchOutcome;

impl Elsewhere {
    /// Returns where a script must run again, if `reply` says that another partition has its key.
    pub fn decode(reply: &Frame) -> Option<Self> {
        let Marker::Elsewhere(Place { database, slot }) = Marker::decode(reply)? else {
            return None;
        };
        Some(Self { database, slot })
    }
}

impl BatchOutcome {
    /// Whether `frames` encode [`Stop::Moved`](crate::state_machine::Stop::Moved).
    pub fn is_moved(frames: &[Frame]) -> bool {
        frames.first().and_then(Marker::decode) == Some(Marker::Moved)
    }
}

impl Shortage {
    /// Returns [`Call::placeholder`].
    pub fn placeholder() -> Call {
        Call::placeholder()
    }

    /// Whether a placeholder has produced `reply`, perhaps in an earlier attempt of the request.
    pub fn is_placeholder_reply(reply: &Frame) -> bool {
        Marker::decode(reply) == Some(Marker::Placeholder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_names_recognize_their_markers() {
        let reply = Marker::Elsewhere(Place { database: 3, slot: 9 }).encode();
        assert!(matches!(Elsewhere::decode(&reply), Some(Elsewhere { database: 3, slot: 9 })));
        assert!(Elsewhere::decode(&Marker::Moved.encode()).is_none());
        assert!(BatchOutcome::is_moved(&[Marker::Moved.encode(), Marker::Pending.encode()]));
        assert!(!BatchOutcome::is_moved(&[Marker::UnknownScript.encode()]));
        assert!(Shortage::placeholder().is_placeholder());
        assert!(Shortage::is_placeholder_reply(&Marker::Placeholder.encode()));
        assert!(!Shortage::is_placeholder_reply(&Frame::OK));
    }
}
