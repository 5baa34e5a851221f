//! One row of the command table. `table.rs` has the rows, and explains their columns.

use super::acl::Needs;
use super::prelude::*;
use super::{Flags, Group, KeySpec, Local, Reach, ScriptCost, Search};

type CheckFn = fn(&[Bytes]) -> Parsed<()>;
type TestFn = fn(&[Bytes]) -> bool;
type QueryFn = fn(Reader, &[Bytes]) -> Outcome;
type UpdateFn = fn(&mut Writer, &[Bytes]) -> Outcome;

/// How a command runs. A connection prefers `local`, and an entry of the log prefers `update`.
#[derive(Clone, Copy)]
pub struct Action {
    /// Parses the arguments, and runs nothing.
    pub(crate) check: CheckFn,
    /// Runs it as a read.
    pub(crate) query: Option<QueryFn>,
    /// Runs it in an entry of the log.
    pub(crate) update: Option<UpdateFn>,
    /// Whether a call has an option that came with feature level 6, after its command.
    pub(crate) has_newer_option: TestFn,
    /// Names the front end's function.
    pub local: Option<Local>,
    /// The permissions that a call needs.
    pub(crate) acl: Needs,
    pub(crate) script_cost: ScriptCost,
    /// What it uses besides its keys.
    pub reach: Reach,
}

impl Action {
    pub(crate) const NONE: Action = Action {
        check: |_| Ok(()),
        query: None,
        update: None,
        has_newer_option: |_| false,
        local: None,
        acl: Needs::Keys,
        script_cost: ScriptCost::Counted,
        reach: Reach::Keys,
    };

    /// Whether the store can run it, and with that a script.
    pub fn is_of_store(&self) -> bool {
        self.query.is_some() || self.update.is_some()
    }

    /// Whether some call of it changes the replicated state.
    #[doc(hidden)]
    pub fn may_write(&self) -> bool {
        self.update.is_some()
    }
}

/// A command of the table.
pub struct Spec {
    /// Identifies the command in the log, so it never changes.
    #[doc(hidden)]
    pub number: u16,
    /// The feature level from which on all members know the number.
    pub(crate) level: u32,
    /// `parent|child` for a subcommand.
    #[doc(hidden)]
    pub name: &'static str,
    /// The first argument: `name` up to its `|`.
    #[doc(hidden)]
    pub word: &'static str,
    #[doc(hidden)]
    pub arity: i32,
    #[doc(hidden)]
    pub group: Group,
    pub(crate) flags: Flags,
    #[doc(hidden)]
    pub keys: &'static [KeySpec],
    #[doc(hidden)]
    pub action: Action,
    #[doc(hidden)]
    pub syntax: &'static str,
    #[doc(hidden)]
    pub summary: &'static str,
    #[doc(hidden)]
    pub subcommands: &'static [Spec],
}

impl core::fmt::Debug for Spec {
    fn fmt(&self, out: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        out.write_str(self.name)
    }
}

/// Returns a name up to its `|`.
pub(super) const fn first_word(name: &str) -> &str {
    let mut length = 0;
    while length < name.len() && name.as_bytes()[length] != b'|' {
        length += 1;
    }
    name.split_at(length).0
}

impl Spec {
    /// Returns the name in lower case.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the number of arguments, including the name. A negative number is a minimum.
    pub fn arity(&self) -> i32 {
        self.arity
    }

    /// Returns the fixed key positions as Redis does: first, last (-1: the last argument), step.
    pub fn key_range(&self) -> (i64, i64, i64) {
        let ranges = self.keys.iter().filter_map(|keys| match keys.search {
            Search::Range { last, step } => Some((keys.start as i64, last, step as i64)),
            Search::Migrate => Some((keys.start as i64, keys.start as i64, 1)),
            _ => None,
        });
        ranges.reduce(|(first, ..), (_, last, step)| (first, last, step)).unwrap_or_default()
    }

    /// Whether it has any of these flags.
    #[doc(hidden)]
    #[inline]
    pub fn has(&self, flags: Flags) -> bool {
        self.flags.intersects(flags)
    }

    /// Whether a connection runs it as this local command.
    #[doc(hidden)]
    #[inline]
    pub fn is(&self, local: Local) -> bool {
        self.action.local == Some(local)
    }

    /// Whether a connection passes it to the store, and does not run it itself.
    #[doc(hidden)]
    pub fn runs_in_store(&self) -> bool {
        self.action.local.is_none() && self.action.is_of_store()
    }

    /// Whether the arity allows this number of arguments, including the name.
    #[inline]
    pub(super) fn accepts(&self, arguments: usize) -> bool {
        let expected = self.arity.unsigned_abs() as usize;
        arguments == expected || (self.arity < 0 && arguments > expected)
    }

    #[doc(hidden)]
    #[inline]
    pub fn check_arity(&'static self, arguments: usize) -> Parsed<&'static Spec> {
        ensure!(self.accepts(arguments), wrong_arity(self.name));
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use squall_api::features::LEVEL;

    use super::*;
    use crate::command::{Internal, NUMBERS, flag};

    /// For each feature level: how many commands it added, and a checksum of their numbers and
    /// names. A node of that level stops at an entry with any other number.
    const ADDED_AT_LEVEL: &[(u32, (usize, u32))] = &[
        (1, (48, 2416209474)),
        (4, (312, 861940160)),
        (5, (28, 56820433)),
        (6, (112, 3661279400)),
        (7, (55, 2227141523)),
    ];

    #[test]
    fn commands_of_a_feature_level_never_change() {
        let mut added = BTreeMap::<u32, (usize, u32)>::new();
        for spec in (0..NUMBERS as u64).filter_map(Spec::numbered) {
            assert!(spec.level <= LEVEL, "'{}' needs a higher features::LEVEL", spec.name);
            let (count, checksum) = added.entry(spec.level).or_default();
            let row = format!("{} {}\n", spec.number, spec.name);
            *count += 1;
            *checksum = crc32c::crc32c_append(*checksum, row.as_bytes());
        }
        let added = Vec::from_iter(added);
        assert!(
            added == ADDED_AT_LEVEL,
            "the commands of a feature level have changed. If no release has that level (see \
             LEVEL in kvserver/api/src/features.rs), set ADDED_AT_LEVEL in spec.rs to\n&{added:?}\n\
             Otherwise raise features::LEVEL, and give the new row in table.rs that level."
        );
    }

    #[test]
    fn internal_commands_name_their_rows() {
        use Internal::*;
        for command in [
            Evict,
            Sample,
            Users,
            Unmove,
            Unpop,
            Unread,
            Unzpop,
            Seal,
            Remap,
            Shared,
            Share,
            Relayout,
            Settle,
            Skip,
            Observe,
            Confirm,
            Step,
            WritingStep,
            GrowingStep,
            Draft,
            Fetch,
            Place,
            Drafted,
            ScriptStep,
            Brief,
            Remember,
            Listen,
            Origin,
            TryMset,
        ] {
            assert_eq!(command.spec().name, format!("{command:?}").to_lowercase());
        }
    }

    #[test]
    fn subcommands_inherit_only_some_flags() {
        let has = |name: &str, flags| Spec::with_full_name(name.as_bytes()).unwrap().has(flags);
        assert!(has("memory|stats", flag::CATCH_UP));
        assert!(has("debug", flag::NOSCRIPT) && !has("debug|sleep", flag::NOSCRIPT));
    }
}
