//! The commands of strings.

use super::collection::TOO_LARGE;
use super::expiry::{self, Deadline, Unit};
use super::long_double::LongDouble;
use super::prelude::*;

pub fn get(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.string(&args[1])?.map(Record::to_value).into()))
}

pub fn mget(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let values =
            Frame::array(args[1..].iter().map(|key| db.string(key).ok()?.map(Record::to_value)));
        // Only a repeated key makes it larger than the database.
        let bytes = values.encoded_bytes_min();
        ensure!(!db.is_excessive(bytes) || bytes as u64 <= db.database.bytes(), TOO_LARGE);
        Ok(values)
    })
}

pub fn strlen(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.bytes(&args[1])?.len().into()))
}

/// As [`ranks`], but a `stop` before the string means its first element, as in Redis.
pub fn substring(start: i64, stop: i64, len: usize) -> core::ops::Range<usize> {
    if start < 0 && stop < start { 0..0 } else { ranks(start, stop.max(-(len as i64)), len) }
}

pub fn getrange(args: &[Bytes]) -> Parsed<impl Query> {
    let (start, stop) = (integer(&args[2])?, integer(&args[3])?);
    Ok(move |db: Reader| {
        let value = db.bytes(&args[1])?;
        let part = &value[substring(start, stop, value.len())];
        Ok(offload_if(part.len() >= LONG_BYTES, || part.into()))
    })
}

/// The options of `SET` and its relatives.
#[derive(Clone, Copy, Default)]
pub struct SetOptions<'a> {
    /// `XX` or `NX`.
    must_exist: Option<bool>,
    must_equal: Option<&'a [u8]>,
    version: Option<u64>,
    /// `KEEPTTL`, or `PERSIST` of `GETEX`.
    has_ttl_flag: bool,
    time: Option<(Unit, &'a [u8])>,
    repeats_time: bool,
    get: bool,
    with_version: bool,
}

impl<'a> SetOptions<'a> {
    /// Parses the keywords in `known`, and a time.
    pub fn parse(args: &'a [Bytes], known: &[&str]) -> Parsed<Self> {
        let (mut set, mut options) = (Self::default(), Options(args));
        while let Some(option) = options.keyword() {
            if let Some(unit) = Unit::named(&option) {
                ensure!(
                    !set.has_ttl_flag && set.time.is_none_or(|(other, _)| other == unit),
                    SYNTAX_ERROR
                );
                set.repeats_time = set.time.replace((unit, options.value()?)).is_some();
                continue;
            }
            ensure!(known.contains(&&*option), SYNTAX_ERROR);
            match (&*option, set.must_exist, set.must_equal) {
                ("NX", None | Some(false), None) => set.must_exist = Some(false),
                ("XX", None | Some(true), None) => set.must_exist = Some(true),
                ("IFEQ", None, None) => set.must_equal = Some(options.value()?),
                ("KEEPTTL" | "PERSIST", ..) if set.time.is_none() => set.has_ttl_flag = true,
                ("GET", ..) => set.get = true,
                ("WITHVERSION", ..) => set.with_version = true,
                ("VER", ..) => set.version = Some(super::version::parse(options.value()?)?),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(set)
    }

    pub fn deadline(&self, args: &'a [Bytes]) -> Parsed<Option<Deadline<'a>>> {
        self.time.map(|(unit, amount)| Deadline::parse(args, amount, unit, 1)).transpose()
    }

    /// Returns the expiry that the key of `args` will have.
    pub fn expiry_ms(&self, db: Reader, args: &'a [Bytes]) -> Parsed<Option<u64>> {
        // Members of an earlier release refuse it.
        ensure!(!self.repeats_time || db.store.has_types(), SYNTAX_ERROR);
        match self.deadline(args)? {
            Some(deadline) => deadline.resolve(db).map(Some),
            None if self.has_ttl_flag => Ok(db.record(&args[1]).and_then(Record::expires_at_ms)),
            None => Ok(None),
        }
    }

    fn run(self, args: &'a [Bytes], value: &'a [u8]) -> Parsed<impl Update> {
        self.deadline(args)?;
        let key = &args[1];
        Ok(move |db: &mut Writer| {
            let current = match self {
                Self { get: true, .. } | Self { must_equal: Some(_), .. } => {
                    db.read().string(key)?
                }
                Self { must_exist: None, version: None, .. } => None,
                _ => db.read().record(key),
            };
            let expiry_ms = self.expiry_ms(db.read(), args)?;
            ensure!(
                current
                    .zip(self.version)
                    .is_none_or(|(record, version)| record.version() == version),
                "ERR update version is stale"
            );
            let holds = self.must_exist.is_none_or(|exists| exists == current.is_some())
                && self
                    .must_equal
                    .is_none_or(|value| current.map(Record::value_slice) == Some(value));
            let reply = match holds {
                _ if self.get => current.map(Record::to_value).into(),
                false => Frame::Nil,
                true if self.with_version => (db.store.revision() + 1).into(),
                true => Frame::OK,
            };
            if holds {
                db.store.set(key, value, expiry_ms);
                if self.time.is_some() {
                    db.store.notify(key, Event::generic("expire"));
                }
            }
            Ok(reply)
        })
    }
}

pub fn set(args: &[Bytes]) -> Parsed<impl Update> {
    let with_options = || {
        SetOptions::parse(&args[3..], &["NX", "XX", "GET", "KEEPTTL", "IFEQ"])?.run(args, &args[2])
    };
    let with_options = if args.len() > 3 { Some(with_options()?) } else { None };
    Ok(move |db: &mut Writer| {
        if let Some(set) = with_options {
            return set(db);
        }
        db.store.set(&args[1], &args[2], None);
        Ok(Frame::OK)
    })
}

pub fn exset(args: &[Bytes]) -> Parsed<impl Update> {
    SetOptions::parse(&args[3..], &["NX", "XX", "KEEPTTL", "VER", "WITHVERSION"])?
        .run(args, &args[2])
}

pub fn setex(args: &[Bytes], unit: Unit) -> Parsed<impl Update> {
    SetOptions { time: Some((unit, &args[2])), ..SetOptions::default() }.run(args, &args[3])
}

pub fn getset(args: &[Bytes]) -> Parsed<impl Update> {
    SetOptions { get: true, ..SetOptions::default() }.run(args, &args[2])
}

pub fn getex(args: &[Bytes]) -> Parsed<impl Update> {
    let options = SetOptions::parse(&args[2..], &["PERSIST"])?;
    Ok(move |db: &mut Writer| {
        let Some(value) = db.read().string(&args[1])?.map(Record::to_value) else {
            return Ok(Frame::Nil);
        };
        if let Some(deadline) = options.deadline(args)? {
            expiry::expire_at(db, &args[1], deadline.resolve(db.read())?);
        } else if options.has_ttl_flag {
            expiry::persist(args)?(db)?;
        }
        Ok(value.into())
    })
}

pub fn getdel(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| get(args)?(db.read()).inspect(|_| _ = db.delete(&args[1])))
}

/// `MSET`, `MSETNX` and `SETNX`.
pub fn mset(args: &[Bytes], if_absent: bool) -> Parsed<impl Update> {
    let (pairs, []) = args[1..].as_chunks() else { return Err(wrong_arity(&name(args))) };
    Ok(move |db: &mut Writer| {
        if if_absent && pairs.iter().any(|[key, _]| db.read().record(key).is_some()) {
            return Ok(false.into());
        }
        db.store.prefetch(pairs.iter().skip(1).take(64).map(|[key, _]| &**key));
        pairs.iter().for_each(|[key, value]| db.store.set(key, value, None));
        Ok(if if_absent { true.into() } else { Frame::OK })
    })
}

pub fn append(args: &[Bytes]) -> Parsed<impl Update> {
    let (key, suffix) = (&args[1], &args[2]);
    Ok(move |db: &mut Writer| {
        let old = db.read().string(key)?.map(|record| record.value_slice().len());
        let length = old.unwrap_or(0) + suffix.len();
        db.check_length(length)?;
        if old.is_some() {
            _ = db.store.append(key, suffix)
        } else {
            db.overwrite(key, "append", suffix)
        }
        Ok(length.into())
    })
}

pub fn setrange(args: &[Bytes]) -> Parsed<impl Update> {
    let offset = usize::try_from(integer(&args[2])?)
        .map_err(|_| Frame::error("ERR offset is out of range"))?;
    let (key, part) = (&args[1], &args[3]);
    Ok(move |db: &mut Writer| {
        let length = db.read().bytes(key)?.len();
        if part.is_empty() {
            return Ok(length.into());
        }
        db.check_length(offset + part.len())?;
        db.store.patch(key, offset, part, Event::string("setrange"), db.now_ms);
        Ok(length.max(offset + part.len()).into())
    })
}

/// `INCR`, `DECR`, `INCRBY` and `DECRBY`.
pub fn increment(args: &[Bytes], sign: i64) -> Parsed<impl Update> {
    let step = args.get(2).map_or(Ok(1), |step| integer(step))?;
    let step = step.checked_mul(sign).ok_or(Frame::error("ERR decrement would overflow"))?;
    Ok(move |db: &mut Writer| {
        let current = db.read().string(&args[1])?;
        let number = current.map_or(Ok(0), |record| integer(record.value_slice()))?;
        let number = number.checked_add(step).ok_or(OVERFLOW)?;
        let expiry_ms = current.and_then(Record::expires_at_ms);
        let digits = number.to_string();
        db.store.set_string(&args[1], digits.as_bytes(), expiry_ms, Event::string("incrby"));
        Ok(number.into())
    })
}

pub fn incrbyfloat(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let current = db.read().string(&args[1])?.map_or(&b"0"[..], Record::value_slice);
        let sum = LongDouble::parse(current)?.add(LongDouble::parse(&args[2])?)?;
        db.overwrite(&args[1], "incrbyfloat", sum.as_bytes());
        Ok(sum.into())
    })
}

pub fn lcs(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let (Ok(first), Ok(second)) = (db.bytes(&args[1]), db.bytes(&args[2])) else {
            return Err(Frame::error("ERR The specified keys must contain string values"));
        };
        let (mut len, mut idx, mut with_len, mut len_min) = (false, false, false, 0);
        let mut options = Options(&args[3..]);
        while let Some(option) = options.keyword() {
            match &*option {
                "LEN" => len = true,
                "IDX" => idx = true,
                "WITHMATCHLEN" => with_len = true,
                "MINMATCHLEN" => len_min = options.integer()?.max(0) as usize,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        ensure!(!(len && idx), "ERR If you want both the length and indexes, please just use IDX.");
        let table_bytes = (first.len() + 1) * (second.len() + 1) * size_of::<u32>();
        ensure!(
            table_bytes <= 512 << 20,
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"
        );
        let common = offload_if(table_bytes >= LONG_BYTES, || common_subsequence(first, second));
        if len {
            return Ok(common.len().into());
        } else if !idx {
            return Ok(Vec::from_iter(common.iter().rev().map(|(at, _)| first[*at])).into());
        }
        let runs = common.chunk_by(|later, earlier| *later == (earlier.0 + 1, earlier.1 + 1));
        let matches = runs.filter(|run| run.len() >= len_min).map(|run| {
            let ranges = [run[0].0, run[0].1].map(|last| array![last + 1 - run.len(), last]);
            Frame::array(ranges.into_iter().chain(with_len.then(|| run.len().into())))
        });
        Ok(Frame::fields([("matches", Frame::array(matches)), ("len", common.len().into())]))
    })
}

/// Returns the places of a longest common subsequence in both strings, from the end.
fn common_subsequence(first: &[u8], second: &[u8]) -> Vec<(usize, usize)> {
    let width = second.len() + 1;
    let mut lengths = vec![0_u32; (first.len() + 1) * width];
    for (row, left) in first.iter().enumerate() {
        for (column, right) in second.iter().enumerate() {
            let at = row * width + column;
            lengths[at + width + 1] = if left == right {
                lengths[at] + 1
            } else {
                lengths[at + 1].max(lengths[at + width])
            };
        }
    }
    let (mut row, mut column, mut common) = (first.len(), second.len(), Vec::new());
    while row > 0 && column > 0 {
        let at = row * width + column;
        if first[row - 1] == second[column - 1] {
            (row, column) = (row - 1, column - 1);
            common.push((row, column));
        } else if lengths[at - width] > lengths[at - 1] {
            row -= 1;
        } else {
            column -= 1;
        }
    }
    common
}
