//! `REVISION`. Each partition counts its own changes, so in a divided database a call names one.

use super::slots::valid_slot;
use crate::command::prelude::*;

/// The error of `REVISION` and `CHANGES` if they concern several partitions.
pub const SEVERAL_REVISIONS: Frame = Frame::error(
    "CROSSSLOT each partition of this database has its own revisions: name one with KEY, SLOT or a \
     PREFIX with a whole hash tag; REVISION PARTITIONS lists them",
);

/// Whose revision a call reads.
pub enum Subject<'a> {
    /// The partition that runs it, as in a transaction.
    Unnamed,
    Key(&'a Bytes),
    Prefix(&'a Bytes),
    Slot(u16),
    Partitions,
}

impl<'a> Subject<'a> {
    pub fn parse(args: &'a [Bytes]) -> Parsed<Self> {
        match &args[1..] {
            [] => Ok(Self::Unnamed),
            [option] if is(option, "PARTITIONS") => Ok(Self::Partitions),
            [option, key] if is(option, "KEY") => Ok(Self::Key(key)),
            [option, prefix] if is(option, "PREFIX") => Ok(Self::Prefix(prefix)),
            [option, slot] if is(option, "SLOT") => Ok(Self::Slot(valid_slot(slot)? as u16)),
            _ => Err(SYNTAX_ERROR),
        }
    }
}

/// `REVISION [KEY key | PREFIX prefix | SLOT slot | PARTITIONS]`
pub fn revision(args: &[Bytes]) -> Parsed<impl Query> {
    let subject = Subject::parse(args)?;
    Ok(move |db: Reader| {
        let revision = db.store.revision();
        let (first, last) = db.store.placement.partition.scope.slots();
        Ok(match subject {
            Subject::Partitions => array![array![u64::from(first), u64::from(last), revision]],
            _ => revision.into(),
        })
    })
}
