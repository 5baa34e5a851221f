//! Checks calls, keys and channels against the selectors of a user.

use super::Denial;
use super::needs::{Need, for_each_need};
use crate::command::prelude::*;
use crate::command::{Call, flag};
use crate::store::users::{Edition, KeyAccess, Selector, User};

impl User {
    /// Checks a call and those within it.
    ///
    /// # Errors
    /// The first thing that the user may not do.
    #[inline]
    pub fn permit(&self, call: &Call) -> Result<(), Denial> {
        self.permit_in(Edition::Redis8, call)
    }

    #[inline]
    pub(crate) fn permit_in(&self, edition: Edition, call: &Call) -> Result<(), Denial> {
        if self.is_unrestricted() || call.spec.has(flag::NO_AUTH) {
            return Ok(());
        }
        paced(call.all()).try_for_each(|call| check_call(self, edition, call))
    }

    pub fn may_subscribe(&self, channel: &[u8]) -> bool {
        self.is_granted(Need::Channel(channel))
    }

    pub fn may_psubscribe(&self, pattern: &[u8]) -> bool {
        self.is_granted(Need::ChannelPattern(pattern))
    }

    pub fn may_read(&self, key: &[u8]) -> bool {
        self.is_granted(Need::Key(key, KeyAccess::READ))
    }

    fn is_granted(&self, need: Need) -> bool {
        self.selectors().iter().any(|selector| grants(selector, need))
    }
}

/// Fails with the denial of the selector that granted the most, as Redis does.
#[inline(never)]
fn check_call(user: &User, edition: Edition, call: &Call) -> Result<(), Denial> {
    let first_argument = call.args.get(1).map(|argument| &argument[..]);
    let mut denial = Denial::Command(call.spec.name);
    let mut most_checked = 0;
    for selector in user.selectors() {
        if !selector.commands().allows(edition, call.spec.number, first_argument) {
            continue;
        }
        let mut checked = 0;
        let result = for_each_need(call, &mut |need| {
            checked += 1;
            if grants(selector, need) { Ok(()) } else { Err(need.denial()) }
        });
        let Err(own_denial) = result else { return Ok(()) };
        if checked > most_checked {
            most_checked = checked;
            denial = own_denial;
        }
    }
    Err(denial)
}

fn grants(selector: &Selector, need: Need) -> bool {
    let matches = |glob: &Bytes, name| glob == "*" || glob_matches(glob, name);
    let mut channels = selector.channel_patterns().iter();
    match need {
        Need::Key(key, access) => selector.key_patterns(access).any(|glob| matches(glob, key)),
        Need::Prefix(prefix) => grants_prefix(selector, prefix),
        Need::SortOption(_) => grants_prefix(selector, b""),
        Need::Channel(channel) => channels.any(|glob| matches(glob, channel)),
        // As in Redis, patterns are compared literally.
        Need::ChannelPattern(pattern) => channels.any(|glob| glob == "*" || glob == pattern),
    }
}

/// Only a glob of a literal start and one `*` surely covers all keys with a prefix.
fn grants_prefix(selector: &Selector, prefix: &[u8]) -> bool {
    let is_literal = |start: &[u8]| !start.iter().any(|byte| b"*?[\\".contains(byte));
    selector
        .key_patterns(KeyAccess::READ)
        .filter_map(|glob| glob.strip_suffix(b"*"))
        .any(|start| is_literal(start) && prefix.starts_with(start))
}
