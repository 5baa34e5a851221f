//! `BITOP`: combines strings bit by bit.

use core::iter::zip;

use crate::command::prelude::*;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that no other has.
    Diff,
    /// The bits of the other sources that the first lacks.
    Diff1,
    /// The bits of the first source that another has, too.
    AndOr,
    /// The bits that exactly one source has.
    One,
}

impl Operator {
    fn parse(argument: &[u8], level: u32) -> Parsed<Self> {
        Ok(match &*keyword(argument) {
            "AND" => Self::And,
            "OR" => Self::Or,
            "XOR" => Self::Xor,
            "NOT" => Self::Not,
            _ if level < SAFEGUARDS => return Err(SYNTAX_ERROR),
            "DIFF" => Self::Diff,
            "DIFF1" => Self::Diff1,
            "ANDOR" => Self::AndOr,
            "ONE" => Self::One,
            _ => return Err(SYNTAX_ERROR),
        })
    }

    /// Pads the sources with zeros to `length`. There is at least one.
    fn apply(self, sources: &[&[u8]], length: usize) -> Vec<u8> {
        let zeros = || vec![0; length];
        let ones = || vec![u8::MAX; length];
        let (first, others) = sources.split_at(1);
        let any_other = || fold(zeros(), others, |any, byte| any | byte);
        match self {
            Self::And => fold(ones(), sources, |all, byte| all & byte),
            Self::Or => fold(zeros(), sources, |any, byte| any | byte),
            Self::Xor => fold(zeros(), sources, |odd, byte| odd ^ byte),
            Self::Not => fold(zeros(), first, |_, first| !first),
            Self::Diff => fold(any_other(), first, |other, first| first & !other),
            Self::Diff1 => fold(any_other(), first, |other, first| other & !first),
            Self::AndOr => fold(any_other(), first, |other, first| first & other),
            Self::One => {
                let mut once = zeros();
                let mut seen = zeros();
                for source in sources {
                    for ((once, seen), byte) in zip(zip(&mut once, &mut seen), *source) {
                        *once = (*once & !byte) | (byte & !*seen);
                        *seen |= byte;
                    }
                }
                once
            }
        }
    }
}

/// Merges each source into `result`. A short source continues with zeros.
fn fold(mut result: Vec<u8>, sources: &[&[u8]], merge: impl Fn(u8, u8) -> u8) -> Vec<u8> {
    for source in sources {
        let (covered, beyond) = result.split_at_mut(source.len());
        zip(covered, *source).for_each(|(result, byte)| *result = merge(*result, *byte));
        beyond.iter_mut().for_each(|result| *result = merge(*result, 0));
    }
    result
}

/// `BITOP <AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE> destination key ...`
pub fn bitop(args: &[Bytes], level: u32) -> Parsed<impl Update> {
    let operator = Operator::parse(&args[1], level)?;
    let destination = &args[2];
    let keys = &args[3..];
    match operator {
        Operator::Not => {
            ensure!(keys.len() == 1, "ERR BITOP NOT must be called with a single source key.");
        }
        Operator::Diff | Operator::Diff1 | Operator::AndOr => {
            let name = &*keyword(&args[1]);
            ensure!(
                keys.len() > 1,
                "ERR BITOP {name} must be called with at least two source keys."
            );
        }
        _ => {}
    }
    Ok(move |db: &mut Writer| {
        let sources: Vec<&[u8]> =
            keys.iter().map(|key| db.read().bytes(key)).collect::<Result<_, _>>()?;
        let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
        let work_bytes = length * sources.len();
        db.store.work.add_bytes(work_bytes);
        let result = offload_if(work_bytes >= LONG_BYTES, || operator.apply(&sources, length));
        if result.is_empty() {
            db.delete(destination);
        } else {
            offload_if(length >= LONG_BYTES, || db.store.set(destination, &result, None));
        }
        Ok(length.into())
    })
}
