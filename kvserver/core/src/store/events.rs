//! Keyspace events, and the messages that entries publish. Every replica makes the same ones, and
//! its node delivers them to its own subscribers.

use alloc::string::String;

use bytes::Bytes;

use super::types::Type;
use super::{Setting, Store};

/// The letters of `notify-keyspace-events`, by their bits. `A` means the first ten.
const CLASSES: &[u8] = b"g$lshzxetdnKEm";
const ALL: u64 = (1 << 10) - 1;
/// Redis has no events for these changes of a consumer group.
const SILENT: [&str; 3] = ["xreadgroup", "xack", "xclaim"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub is_sharded: bool,
    pub channel: Bytes,
    pub payload: Bytes,
}

#[derive(Clone, Copy, Debug)]
pub struct Event {
    class: u8,
    pub(super) name: &'static str,
}

impl Event {
    pub const NONE: Event = Event::silent("");
    pub const DEL: Event = Event::generic("del");
    pub const EXPIRED: Event = Event { class: b'x', name: "expired" };
    pub const EVICTED: Event = Event { class: b'e', name: "evicted" };
    pub const NEW: Event = Event { class: b'n', name: "new" };

    pub const fn generic(name: &'static str) -> Self {
        Self { class: b'g', name }
    }

    /// Names a change that is not published.
    pub const fn silent(name: &'static str) -> Self {
        Self { class: 0, name }
    }

    pub fn string(name: &'static str) -> Self {
        Self::of(Type::String, name)
    }

    pub(crate) fn of(value_type: Type, name: &'static str) -> Self {
        Self { class: value_type.event_class(), name }
    }
}

fn bit(class: u8) -> Option<u64> {
    CLASSES.iter().position(|known| *known == class).map(|index| 1 << index)
}

pub(super) fn parse_classes(letters: &[u8]) -> Option<u64> {
    letters
        .iter()
        .try_fold(0, |bits, letter| Some(bits | if *letter == b'A' { ALL } else { bit(*letter)? }))
}

pub(super) fn format_classes(bits: u64) -> String {
    let (all, bits) = if bits & ALL == ALL { ("A", bits & !ALL) } else { ("", bits) };
    let letters = CLASSES.iter().enumerate().filter(|(index, _)| bits >> index & 1 == 1);
    all.chars().chain(letters.map(|(_, letter)| char::from(*letter))).collect()
}

impl Store {
    /// Publishes a keyspace event of the selected database, if its class is turned on.
    #[inline]
    pub(crate) fn notify(&mut self, key: &[u8], event: Event) {
        if self.settings.get(Setting::KeyspaceEvents) != 0 {
            self.publish_event(key, event);
        }
    }

    fn publish_event(&mut self, key: &[u8], event: Event) {
        let classes = self.settings.get(Setting::KeyspaceEvents);
        let is_on = |class| bit(class).is_some_and(|bit| classes & bit != 0);
        let name = event.name.as_bytes();
        for (class, kind, subject, payload) in
            [(b'K', "space", key, name), (b'E', "event", name, key)]
        {
            if is_on(class) && is_on(event.class) && !SILENT.contains(&event.name) {
                let channel = [format!("__key{kind}@{}__:", self.selected).as_bytes(), subject]
                    .concat()
                    .into();
                let payload = Bytes::copy_from_slice(payload);
                self.messages.push(Message { is_sharded: false, channel, payload });
            }
        }
    }
}
