//! The value of `notify-keyspace-events`: a set of classes, as letters and as bits.

use alloc::string::String;

/// The setting has a bit for each letter, the first one lowest.
const CLASSES: &[u8] = b"g$lshzxetdnKEmaoc";
/// The order in which `CONFIG GET` shows them.
const SHOWN: &[u8] = b"g$lshzxetdanocKEm";
/// The letter `A` stands for the first ten. They imply [`ARRAY_CLASS`], so that an `A` from before
/// there were arrays covers them.
const ALL_CLASSES: u64 = (1 << 10) - 1;
const ARRAY_CLASS: u8 = b'a';
/// Known from feature level 6 on.
const LATER_CLASSES: &[u8] = b"aoc";
/// Turns on the channels that are named after keys.
pub(super) const KEYSPACE_CLASS: u8 = b'K';
/// Turns on the channels that are named after events.
pub(super) const KEYEVENT_CLASS: u8 = b'E';

fn class_bit(class: u8) -> Option<u64> {
    CLASSES.iter().position(|known| *known == class).map(|index| 1 << index)
}

pub(super) fn has_class(classes: u64, class: u8) -> bool {
    class_bit(class).is_some_and(|bit| classes & bit != 0)
        || (class == ARRAY_CLASS && classes & ALL_CLASSES == ALL_CLASSES)
}

pub(super) fn names_later_class(letters: &[u8]) -> bool {
    letters.iter().any(|letter| LATER_CLASSES.contains(letter))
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
        classes &= !(ALL_CLASSES | class_bit(ARRAY_CLASS).unwrap_or(0));
    }
    let remaining = SHOWN.iter().copied().filter(|class| has_class(classes, *class));
    letters.extend(remaining.map(char::from));
    letters
}
