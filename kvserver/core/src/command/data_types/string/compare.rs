//! Compares a string with a value or a digest: `DELEX`, `DIGEST` and the conditions of `SET`.

use twox_hash::XxHash3_64;

use crate::command::prelude::*;

const DIGEST_DIGITS: usize = 16;

/// `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Comparison {
    is_of_digest: bool,
    wants_equal: bool,
}

impl Comparison {
    pub fn named(keyword: &str) -> Option<Self> {
        let (is_of_digest, wants_equal) = match keyword {
            "IFEQ" => (false, true),
            "IFNE" => (false, false),
            "IFDEQ" => (true, true),
            "IFDNE" => (true, false),
            _ => return None,
        };
        Some(Self { is_of_digest, wants_equal })
    }

    /// An absent string differs from every operand.
    pub fn holds(self, db: Reader, string: Option<&Record>, operand: &[u8]) -> Parsed<bool> {
        let is_equal = match string {
            None => false,
            Some(string) if self.is_of_digest => {
                ensure!(
                    operand.len() == DIGEST_DIGITS,
                    "ERR must be exactly {DIGEST_DIGITS} hexadecimal characters"
                );
                is(operand, &digest_of(db, string))
            }
            Some(string) => string.value_slice() == operand,
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn digest_of(db: Reader, string: &Record) -> String {
    let bytes = string.value_slice();
    db.store.work.add_bytes(bytes.len());
    let hash = offload_if(bytes.len() >= LONG_BYTES, || XxHash3_64::oneshot(bytes));
    format!("{hash:0DIGEST_DIGITS$x}")
}

/// `DIGEST key`
pub fn digest(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.string(&args[1])?.map(|string| digest_of(db, string)).into()))
}

/// `DELEX key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]`
pub fn delex(args: &[Bytes]) -> Parsed<impl Update> {
    ensure!(matches!(args.len(), 2 | 4), wrong_arity("delex"));
    let key = &args[1];
    Ok(move |db: &mut Writer| {
        if let [option, operand] = &args[2..] {
            let string = db.read().string(key).map_err(|_| {
                Frame::error("ERR Key should be of string type if conditions are specified")
            })?;
            if string.is_none() {
                return Ok(false.into());
            }
            let comparison = Comparison::named(&keyword(option))
                .ok_or(Frame::error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
            if !comparison.holds(db.read(), string, operand)? {
                return Ok(false.into());
            }
        }
        Ok(db.delete(key).into())
    })
}
