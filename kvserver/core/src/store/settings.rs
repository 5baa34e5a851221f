//! The settings that decide what commands do. They are replicated state: `CONFIG SET` changes them
//! on all nodes at one entry of the log, and snapshots keep them.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use squall_api::features::{DELIVERIES, LEVEL_FIRST, SAFEGUARDS, USERS};

use super::{SnapshotError, event_classes};
use crate::codec;
use crate::host::io::Read;

macro_rules! settings {
    ($($(#[$doc:meta])* $setting:ident = $default:expr, $name:literal;)*) => {
        /// Snapshots store the values in this order. It is released, so new settings belong in
        /// [`AnySetting`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Setting { $($(#[$doc])* $setting),* }

        impl Setting {
            pub const ALL: &[(Setting, &str)] = &[$((Setting::$setting, $name)),*];
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { released: [$($default),*], delivery: 0 }
            }
        }
    };
}

// A log is replayed with the defaults, so they never change.
settings! {
    /// The classes of events that are published, as bits; see `event_classes.rs`.
    KeyspaceEvents = 0, "notify-keyspace-events";
    /// A limit in addition to `memory_bytes_max` of the configuration file; 0 for none.
    MemoryBytesMax = 0, "maxmemory";
    ScriptStepsMax = squall_script::Limits::DEFAULT.steps_max, "script-steps-max";
    ScriptMemoryBytesMax = squall_script::Limits::DEFAULT.memory_bytes_max, "script-memory-max";
    /// The unit of approximate trimming.
    StreamNodeEntries = 100, "stream-node-max-entries";
    /// A larger HyperLogLog becomes dense.
    SparseBytesMax = 3000, "hll-sparse-max-bytes";
    /// This and the following decide what `OBJECT ENCODING` replies.
    HashEntries = 512, "hash-max-listpack-entries";
    HashValueBytes = 64, "hash-max-listpack-value";
    SortedSetEntries = 128, "zset-max-listpack-entries";
    SortedSetValueBytes = 64, "zset-max-listpack-value";
    IntegerSetEntries = 512, "set-max-intset-entries";
    /// An index of `POLICIES`. From feature level 5 on.
    EvictionPolicy = 0, "maxmemory-policy";
    /// 1 makes every write command fail. From feature level 6 on.
    ReadOnly = 0, "read-only";
    /// As `HashEntries` and `HashValueBytes`, from feature level 6 on.
    SetEntries = 128, "set-max-listpack-entries";
    SetValueBytes = 64, "set-max-listpack-value";
}

/// A replicated setting. Snapshots store the values in this order: add new settings at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnySetting {
    Released(Setting),
    /// A [`DeliveryMode`]. From feature level 7 on.
    BlockingDelivery,
}

impl AnySetting {
    /// Returns each setting with its name.
    pub fn all() -> impl Iterator<Item = (Self, &'static str)> {
        let released = Setting::ALL.iter().map(|&(setting, name)| (Self::Released(setting), name));
        released.chain([(Self::BlockingDelivery, "blocking-delivery")])
    }

    /// Finds a setting by a name in lower case.
    pub fn named(name: &str) -> Option<Self> {
        let later = || Some(Self::all().find(|(_, known)| *known == name)?.0);
        Setting::named(name).map(Self::Released).or_else(later)
    }

    /// Returns the feature level from which on all members know it, and this value.
    pub(crate) fn level_of(self, value: &[u8]) -> u32 {
        match self {
            Self::Released(setting) => setting.level_of(value),
            Self::BlockingDelivery => DELIVERIES,
        }
    }

    /// Parses a value of `CONFIG SET`.
    ///
    /// # Errors
    /// The end of the error reply.
    pub fn parse(self, text: &[u8]) -> Result<u64, &'static str> {
        match self {
            Self::Released(setting) => setting.parse(text),
            Self::BlockingDelivery => {
                let is_named = |(_, name): &(_, &str)| text.eq_ignore_ascii_case(name.as_bytes());
                let index = DeliveryMode::ALL.iter().position(is_named).map(|index| index as u64);
                index.ok_or("argument(s) must be one of the following: at-most-once, at-least-once")
            }
        }
    }
}

/// What happens to the element of a blocking command if its node dies while it sends the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryMode {
    /// The node confirms the delivery first, so the element may be lost.
    AtMostOnce,
    /// The node confirms the delivery afterwards, so another client may get the element, too.
    AtLeastOnce,
}

impl DeliveryMode {
    /// Snapshots and replies store an index of this list.
    pub(crate) const ALL: [(Self, &str); 2] =
        [(Self::AtMostOnce, "at-most-once"), (Self::AtLeastOnce, "at-least-once")];
}

/// Which keys are evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionOrder {
    /// The least recently used.
    Lru,
    /// The least frequently used.
    Lfu,
    /// The least recently modified. From feature level 6 on.
    Lrm,
    Random,
    /// Those that expire first.
    Ttl,
}

/// A `maxmemory-policy` that evicts.
#[derive(Clone, Copy, Debug)]
pub struct Eviction {
    pub order: EvictionOrder,
    /// Only keys with an expiry are evicted.
    pub is_volatile: bool,
}

/// A value of `maxmemory-policy`.
#[derive(Clone, Copy)]
struct Policy {
    name: &'static str,
    eviction: Option<Eviction>,
}

impl Policy {
    const fn all_keys(name: &'static str, order: EvictionOrder) -> Self {
        Self { name, eviction: Some(Eviction { order, is_volatile: false }) }
    }

    const fn volatile(name: &'static str, order: EvictionOrder) -> Self {
        Self { name, eviction: Some(Eviction { order, is_volatile: true }) }
    }
}

/// Snapshots store an index of this list: add new policies at the end.
const POLICIES: [Policy; 10] = [
    Policy { name: "noeviction", eviction: None },
    Policy::all_keys("allkeys-lru", EvictionOrder::Lru),
    Policy::all_keys("allkeys-lfu", EvictionOrder::Lfu),
    Policy::all_keys("allkeys-random", EvictionOrder::Random),
    Policy::volatile("volatile-lru", EvictionOrder::Lru),
    Policy::volatile("volatile-lfu", EvictionOrder::Lfu),
    Policy::volatile("volatile-random", EvictionOrder::Random),
    Policy::volatile("volatile-ttl", EvictionOrder::Ttl),
    Policy::all_keys("allkeys-lrm", EvictionOrder::Lrm),
    Policy::volatile("volatile-lrm", EvictionOrder::Lrm),
];

impl Setting {
    /// Finds a setting by a name in lower case. Redis 6 said `ziplist` for `listpack`.
    pub fn named(name: &str) -> Option<Setting> {
        let name = name.replace("ziplist", "listpack");
        Self::ALL.iter().find(|(_, known)| *known == name).map(|(setting, _)| *setting)
    }

    /// Returns the feature level from which on all members know it, and this value.
    fn level_of(self, value: &[u8]) -> u32 {
        match self {
            Setting::KeyspaceEvents if event_classes::names_later_class(value) => SAFEGUARDS,
            Setting::EvictionPolicy if value.to_ascii_lowercase().ends_with(b"-lrm") => SAFEGUARDS,
            Setting::EvictionPolicy => USERS,
            _ if self as usize > Setting::EvictionPolicy as usize => SAFEGUARDS,
            _ => LEVEL_FIRST,
        }
    }

    /// Parses a value of `CONFIG SET`.
    ///
    /// # Errors
    /// The end of the error reply.
    pub fn parse(self, text: &[u8]) -> Result<u64, &'static str> {
        match self {
            Setting::KeyspaceEvents => event_classes::parse_classes(text)
                .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdnoca'."),
            Setting::EvictionPolicy => {
                let is_named = |policy: &Policy| text.eq_ignore_ascii_case(policy.name.as_bytes());
                POLICIES.iter().position(is_named).map(|index| index as u64).ok_or(
                    "argument(s) must be one of the following: volatile-lru, volatile-lfu, \
                     volatile-random, volatile-ttl, volatile-lrm, allkeys-lru, allkeys-lfu, \
                     allkeys-random, allkeys-lrm, noeviction",
                )
            }
            Setting::ReadOnly => match &text.to_ascii_lowercase()[..] {
                b"no" => Ok(0),
                b"yes" => Ok(1),
                _ => Err("argument must be 'yes' or 'no'"),
            },
            _ => parse_amount(text).ok_or("argument must be a memory value"),
        }
    }
}

/// Parses a number with an optional unit, such as `100mb`.
pub fn parse_amount(text: &[u8]) -> Option<u64> {
    let text = core::str::from_utf8(text).ok()?.to_ascii_lowercase();
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit = match &text[digits.len()..] {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

/// The value of each [`AnySetting`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    released: [u64; Setting::ALL.len()],
    /// An index of [`DeliveryMode::ALL`].
    delivery: u64,
}

impl Settings {
    #[inline]
    pub fn get(&self, setting: Setting) -> u64 {
        self.released[setting as usize]
    }

    #[doc(hidden)]
    pub fn set(&mut self, setting: AnySetting, value: u64) {
        match setting {
            AnySetting::Released(setting) => self.released[setting as usize] = value,
            AnySetting::BlockingDelivery => self.delivery = value,
        }
    }

    fn policy(&self) -> Policy {
        // A snapshot may hold any number.
        POLICIES[self.get(Setting::EvictionPolicy) as usize % POLICIES.len()]
    }

    /// Returns `None` for `noeviction`.
    #[inline]
    pub fn eviction(&self) -> Option<Eviction> {
        self.policy().eviction
    }

    #[inline]
    pub(crate) fn is_read_only(&self) -> bool {
        self.get(Setting::ReadOnly) != 0
    }

    fn named_delivery_mode(&self) -> (DeliveryMode, &'static str) {
        DeliveryMode::ALL[self.delivery as usize % DeliveryMode::ALL.len()]
    }

    pub(crate) fn delivery_mode(&self) -> DeliveryMode {
        self.named_delivery_mode().0
    }

    /// Returns the value as `CONFIG GET` shows it.
    pub fn format(&self, setting: Setting) -> String {
        match setting {
            Setting::KeyspaceEvents => event_classes::format_classes(self.get(setting)),
            Setting::EvictionPolicy => self.policy().name.into(),
            Setting::ReadOnly => if self.is_read_only() { "yes" } else { "no" }.into(),
            _ => self.get(setting).to_string(),
        }
    }

    /// As [`Self::format`].
    pub fn format_any(&self, setting: AnySetting) -> String {
        match setting {
            AnySetting::Released(setting) => self.format(setting),
            AnySetting::BlockingDelivery => self.named_delivery_mode().1.into(),
        }
    }

    /// Appends their number, then the values, as varints.
    pub(super) fn encode(&self, level: u32, out: &mut Vec<u8>) {
        let count = match level {
            DELIVERIES.. => AnySetting::all().count(),
            // A partition may get the root's settings before it has raised its own level.
            SAFEGUARDS if self.delivery != 0 => AnySetting::all().count(),
            SAFEGUARDS => Setting::ALL.len(),
            USERS => Setting::ReadOnly as usize,
            _ => Setting::EvictionPolicy as usize,
        };
        codec::put_varint(out, count as u64);
        for value in self.released.into_iter().chain([self.delivery]).take(count) {
            codec::put_varint(out, value);
        }
    }

    pub(super) fn read(input: &mut impl Read) -> Result<Self, SnapshotError> {
        let mut settings = Self::default();
        let mut known = AnySetting::all();
        for _ in 0..codec::read_varint(input)? {
            let (setting, _) = known.next().ok_or(SnapshotError::Damaged("an unknown setting"))?;
            settings.set(setting, codec::read_varint(input)?);
        }
        Ok(settings)
    }
}
