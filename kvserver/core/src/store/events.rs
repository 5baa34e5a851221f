//! Keyspace events, and the messages that entries publish. Every replica makes the same ones, and
//! its node delivers them to its own subscribers.

use bytes::Bytes;

use super::event_classes::{KEYEVENT_CLASS, KEYSPACE_CLASS, has_class};
use super::types::Type;
use super::{Setting, Store};

/// Redis has no events for these changes of a stream.
const UNPUBLISHED: &[&str] =
    &["xreadgroup", "xack", "xclaim", "xnack", "xackdel", "xdelex", "xcfgset", "xidmprecord"];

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
    /// A letter of `notify-keyspace-events`; `None` if subscribers never get the event.
    class: Option<u8>,
    pub(super) name: &'static str,
}

impl Event {
    pub const DEL: Event = Event::generic("del");
    pub const EXPIRED: Event = Event { class: Some(b'x'), name: "expired" };
    pub const EVICTED: Event = Event { class: Some(b'e'), name: "evicted" };
    pub const NEW: Event = Event { class: Some(b'n'), name: "new" };
    const OVERWRITTEN: Event = Event { class: Some(b'o'), name: "overwritten" };
    const TYPE_CHANGED: Event = Event { class: Some(b'c'), name: "type_changed" };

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

impl Store {
    /// Publishes a keyspace event of the selected database, if its class is turned on.
    #[inline]
    pub(crate) fn notify(&mut self, key: &[u8], event: Event) {
        if self.settings.get(Setting::KeyspaceEvents) != 0 {
            self.publish_event(key, event);
        }
    }

    /// Returns the type of the value that `event` is about to overwrite, if events are on. `INCR`
    /// and the like replace a string, too, but count as changes of it.
    #[inline]
    pub(super) fn overwritten_type(&self, key: &[u8], event: Event) -> Option<Type> {
        if self.settings.get(Setting::KeyspaceEvents) == 0 {
            return None;
        }
        let overwrites = event.class? != Type::String.event_class() || event.name == "set";
        Some(self.selected().stored(key).filter(|_| overwrites)?.value_type())
    }

    /// Follows the overwriting of a value of `old_type`.
    pub(super) fn notify_overwritten(&mut self, key: &[u8], old_type: Type) {
        self.notify(key, Event::OVERWRITTEN);
        if self.selected().stored(key).is_some_and(|new| new.value_type() != old_type) {
            self.notify(key, Event::TYPE_CHANGED);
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
