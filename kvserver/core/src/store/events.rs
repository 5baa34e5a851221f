//! Keyspace events, and the messages that entries publish. Every replica makes the same ones, and
//! its node delivers them to its own subscribers.

use alloc::string::String;

use bytes::Bytes;

use super::types::Type;
use super::{Setting, Store};

/// The letters of `notify-keyspace-events`. The setting has a bit for each, the first one lowest.
const CLASSES: &[u8] = b"g$lshzxetdnKEm";
/// The letter `A` stands for the first ten.
const ALL_CLASSES: u64 = (1 << 10) - 1;
/// Turns on the channels that are named after keys.
const KEYSPACE_CLASS: u8 = b'K';
/// Turns on the channels that are named after events.
const KEYEVENT_CLASS: u8 = b'E';

/// Redis has no events for these changes of a consumer group.
const UNPUBLISHED: [&str; 3] = ["xreadgroup", "xack", "xclaim"];

/// A message for the subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whether it is for the subscribers of `SSUBSCRIBE`.
    pub is_sharded: bool,
    pub channel: Bytes,
    pub payload: Bytes,
}

/// The name of a change, for subscribers and watchers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Event {
    /// A letter of [`CLASSES`]; `None` if subscribers never get the event.
    class: Option<u8>,
    pub(super) name: &'static str,
}

impl Event {
    pub const DEL: Event = Event::generic("del");
    pub const EXPIRED: Event = Event { class: Some(b'x'), name: "expired" };
    pub const EVICTED: Event = Event { class: Some(b'e'), name: "evicted" };
    pub const NEW: Event = Event { class: Some(b'n'), name: "new" };

    /// Names a change that applies to keys of any type.
    pub const fn generic(name: &'static str) -> Self {
        Self { class: Some(b'g'), name }
    }

    /// Names a change that is not published.
    pub const fn silent(name: &'static str) -> Self {
        Self { class: None, name }
    }

    pub fn string(name: &'static str) -> Self {
        Self::of(Type::String, name)
    }

    pub fn of(value_type: Type, name: &'static str) -> Self {
        Self { class: Some(value_type.event_class()), name }
    }
}

fn class_bit(class: u8) -> Option<u64> {
    CLASSES.iter().position(|known| *known == class).map(|index| 1 << index)
}

fn has_class(classes: u64, class: u8) -> bool {
    class_bit(class).is_some_and(|bit| classes & bit != 0)
}

/// Returns `None` if a letter is unknown.
pub(super) fn parse_classes(letters: &[u8]) -> Option<u64> {
    let mut classes = 0;
    for letter in letters {
        classes |= if *letter == b'A' { ALL_CLASSES } else { class_bit(*letter)? };
    }
    Some(classes)
}

pub(super) fn format_classes(mut classes: u64) -> String {
    let mut letters = String::new();
    if classes & ALL_CLASSES == ALL_CLASSES {
        letters.push('A');
        classes &= !ALL_CLASSES;
    }
    let remaining = CLASSES.iter().copied().filter(|class| has_class(classes, *class));
    letters.extend(remaining.map(char::from));
    letters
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
        let is_on = event.class.is_some_and(|class| has_class(classes, class));
        if !is_on || UNPUBLISHED.contains(&event.name) {
            return;
        }
        if has_class(classes, KEYSPACE_CLASS) {
            self.publish("keyspace", key, event.name.as_bytes());
        }
        if has_class(classes, KEYEVENT_CLASS) {
            self.publish("keyevent", event.name.as_bytes(), key);
        }
    }

    fn publish(&mut self, family: &str, subject: &[u8], payload: &[u8]) {
        let prefix = format!("__{family}@{}__:", self.selected);
        self.messages.push(Message {
            is_sharded: false,
            channel: [prefix.as_bytes(), subject].concat().into(),
            payload: Bytes::copy_from_slice(payload),
        });
    }
}
