//! `SORT` and `SORT_RO`. Strings compare by their bytes, whatever the locale of a node is.

use alloc::collections::BTreeSet;
use core::cmp::Ordering;

use crate::command::data_types::collection::{REPEATED_BYTES_MAX, TOO_LARGE};
use crate::command::prelude::*;
use crate::store::types::{Hash, List, Set, SortedSet};

/// The pattern that stands for the element itself.
const ELEMENT: &[u8] = b"#";

/// Returns the key and the field (`key->field`) that `pattern` names, with `element` for its `*`.
fn substitute<'a>(pattern: &'a [u8], element: &[u8]) -> Option<(Vec<u8>, Option<&'a [u8]>)> {
    let star = memchr::memchr(b'*', pattern)?;
    let rest = &pattern[star + 1..];
    let (suffix, field) = match memchr::memmem::find(rest, b"->") {
        Some(arrow) if arrow + 2 < rest.len() => (&rest[..arrow], Some(&rest[arrow + 2..])),
        _ => (rest, None),
    };
    let key = [&pattern[..star], element, suffix].concat();
    Some((key, field))
}

/// Reads the string or the field that `pattern` names for `element`.
fn look_up(db: Reader, pattern: &[u8], element: &Bytes) -> Parsed<Option<Bytes>> {
    if pattern == ELEMENT {
        return Ok(Some(element.clone()));
    }
    let Some((key, field)) = substitute(pattern, element) else { return Ok(None) };
    let wanted = if field.is_some() { Type::Hash } else { Type::String };
    let Some(record) = db.record(&key).filter(|record| record.value_type() == wanted) else {
        return Ok(None);
    };
    let record = db.store.load(record)?;
    let Some(field) = field else { return Ok(Some(record.to_value())) };
    let hash = db.database.open::<Hash>(&record, db.now_ms)?;
    Ok(hash.get(field).map(Bytes::copy_from_slice))
}

/// Looks up patterns, and bounds the sum of what they return.
struct Lookups<'a> {
    db: Reader<'a>,
    bytes: usize,
}

impl Lookups<'_> {
    fn get(&mut self, pattern: &[u8], element: &Bytes) -> Parsed<Option<Bytes>> {
        let value = look_up(self.db, pattern, element)?;
        self.bytes += size_of::<Bytes>() + value.as_ref().map_or(0, Bytes::len);
        ensure!(self.bytes <= REPEATED_BYTES_MAX, TOO_LARGE);
        Ok(value)
    }
}

/// What an element is sorted by: first the number, then the text.
#[derive(PartialEq, PartialOrd)]
struct SortKey {
    /// 0 with `ALPHA`. Never NaN.
    number: f64,
    /// The weight with `ALPHA`; otherwise the element, which decides between equal numbers.
    text: Option<Bytes>,
}

/// An absent weight is 0. In Redis 7.0 an empty one is, too, and spaces may come first.
fn parse_weight(db: Reader, weight: Option<&[u8]>) -> Parsed<f64> {
    const INVALID: Frame = Frame::error("ERR One or more scores can't be converted into double");
    let Some(weight) = weight else { return Ok(0.0) };
    if db.store.follows_redis_8() {
        return parse_double(weight).ok_or(INVALID);
    }
    // Redis 7.0 reads it as a C string.
    let digits = &weight[..memchr::memchr(0, weight).unwrap_or(weight.len())];
    if digits.is_empty() {
        return Ok(0.0);
    }
    parse_double(digits.trim_ascii_start()).ok_or(INVALID)
}

#[derive(Default)]
struct Sort<'a> {
    key: &'a [u8],
    by: Option<&'a [u8]>,
    /// At least one.
    gets: Vec<&'a [u8]>,
    page: Page,
    /// A pattern of `BY` has no `*`.
    keeps_order: bool,
    is_descending: bool,
    is_alpha: bool,
    destination: Option<&'a [u8]>,
}

/// Whether a command has the option `STORE`.
#[derive(PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

impl<'a> Sort<'a> {
    fn parse(args: &'a [Bytes], access: Access) -> Parsed<Self> {
        let mut sort = Self { key: &args[1], ..Self::default() };
        let mut options = Options(&args[2..]);
        while let Some(option) = options.keyword() {
            match &*option {
                "ASC" => sort.is_descending = false,
                "DESC" => sort.is_descending = true,
                "ALPHA" => sort.is_alpha = true,
                "LIMIT" => sort.page = options.page()?,
                "STORE" if access == Access::Write => sort.destination = Some(options.value()?),
                "BY" => {
                    let pattern = options.value()?;
                    sort.by = Some(pattern);
                    sort.keeps_order |= !pattern.contains(&b'*');
                }
                "GET" => sort.gets.push(options.value()?),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if sort.gets.is_empty() {
            sort.gets.push(ELEMENT);
        }
        Ok(sort)
    }

    /// Returns the values of the `GET` patterns for each element of the page.
    fn run(mut self, db: Reader) -> Parsed<Vec<Option<Bytes>>> {
        let mut elements: Vec<Bytes> = match db.record(self.key).map(Record::value_type) {
            Some(Type::SortedSet) => {
                let set = db.get::<SortedSet>(self.key)?;
                set.iter().map(|(member, _)| Bytes::copy_from_slice(member)).collect()
            }
            Some(Type::Set) => {
                // A set has no order to keep. Redis promises this one in scripts and with STORE.
                if self.keeps_order {
                    self.keeps_order = false;
                    self.is_alpha = true;
                    self.by = None;
                }
                db.get::<Set>(self.key)?.members().map(Bytes::copy_from_slice).collect()
            }
            _ => db.get::<List>(self.key)?.iter().map(Bytes::copy_from_slice).collect(),
        };
        db.store.work.add_elements(elements.len());
        offload_if(elements.len() * self.gets.len() >= LONG_COST, || {
            let mut lookups = Lookups { db, bytes: 0 };
            if !self.keeps_order {
                elements = self.sorted(elements, &mut lookups)?;
            } else if self.is_descending {
                elements.reverse();
            }
            self.values_of_page(&elements, &mut lookups)
        })
    }

    fn sorted(&self, elements: Vec<Bytes>, lookups: &mut Lookups) -> Parsed<Vec<Bytes>> {
        let mut keyed = Vec::with_capacity(elements.len());
        for element in elements {
            let weight = lookups.get(self.by.unwrap_or(ELEMENT), &element)?;
            let key = if self.is_alpha {
                SortKey { number: 0.0, text: weight }
            } else {
                SortKey {
                    number: parse_weight(lookups.db, weight.as_deref())?,
                    text: Some(element.clone()),
                }
            };
            keyed.push((key, element));
        }
        keyed.sort_by(|(first, _), (second, _)| {
            let order = first.partial_cmp(second).unwrap_or(Ordering::Equal);
            if self.is_descending { order.reverse() } else { order }
        });
        Ok(keyed.into_iter().map(|(_, element)| element).collect())
    }

    fn values_of_page(
        &self,
        elements: &[Bytes],
        lookups: &mut Lookups,
    ) -> Parsed<Vec<Option<Bytes>>> {
        let mut values = Vec::new();
        let skipped = self.page.offset.max(0) as usize;
        for element in elements.iter().skip(skipped).take(self.page.len_max()) {
            for pattern in &self.gets {
                values.push(lookups.get(pattern, element)?);
            }
        }
        Ok(values)
    }
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]`
pub fn sort_ro(args: &[Bytes]) -> Parsed<impl Query> {
    let sort = Sort::parse(args, Access::Read)?;
    Ok(move |db: Reader| sort.run(db).map(Frame::array))
}

/// `SORT`: as `SORT_RO`, with `[STORE destination]`
pub fn sort(args: &[Bytes]) -> Parsed<impl Update> {
    let sort = Sort::parse(args, Access::Write)?;
    Ok(move |db: &mut Writer| {
        let Some(destination) = sort.destination else {
            return sort.run(db.read()).map(Frame::array);
        };
        let mut list = List::default();
        for value in paced(sort.run(db.read())?) {
            list.push(&[&value.unwrap_or_default()]);
        }
        db.replace(destination, "sortstore", list)
    })
}

/// Returns the keys that the patterns of a call name for these elements; `None` if the requests for
/// them would exceed `bytes_max`.
pub fn named_keys(
    args: &[Bytes],
    elements: &[Frame],
    mut bytes_max: u64,
) -> Option<BTreeSet<Vec<u8>>> {
    const BYTES_PER_REQUEST: u64 = 256;
    let sort = Sort::parse(args, Access::Write).unwrap_or_default();
    let key_of = |pattern, element: &Frame| match element {
        Frame::Bulk(element) => substitute(pattern, element).map(|(key, _)| key),
        _ => None,
    };
    let patterns = sort.by.into_iter().chain(sort.gets);
    let keys =
        patterns.flat_map(|pattern| paced(elements).filter_map(move |it| key_of(pattern, it)));
    let count = |key: Vec<u8>| {
        bytes_max = bytes_max.checked_sub(BYTES_PER_REQUEST + key.len() as u64)?;
        Some(key)
    };
    keys.map(count).collect()
}

/// Returns what precedes the `*` in each pattern that names keys. A malformed call names none.
pub fn key_patterns(args: &[Bytes]) -> impl Iterator<Item = &[u8]> {
    let sort = Sort::parse(args, Access::Write).unwrap_or_default();
    let patterns = sort.by.into_iter().chain(sort.gets);
    patterns.filter_map(|pattern| Some(&pattern[..memchr::memchr(b'*', pattern)?]))
}
