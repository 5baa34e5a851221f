//! `SORT` and `SORT_RO`. Strings compare by their bytes, whatever the locale of a node is.

use core::cmp::Ordering;

use super::collection::{REPEATED_BYTES_MAX, TOO_LARGE};
use super::prelude::*;
use crate::store::types::{Hash, List, Set, SortedSet};

#[derive(Default)]
struct Sort<'a> {
    key: &'a [u8],
    by: Option<&'a [u8]>,
    gets: Vec<&'a [u8]>,
    limit: Option<(i64, i64)>,
    keeps_order: bool,
    is_descending: bool,
    is_alpha: bool,
    destination: Option<&'a [u8]>,
}

/// Reads the string or the field (`key->field`) that `pattern` names, with `element` for its `*`.
fn look_up(db: Reader, pattern: &[u8], element: &Bytes) -> Option<Bytes> {
    if pattern == b"#" {
        return Some(element.clone());
    }
    let star = memchr::memchr(b'*', pattern)?;
    let key = |suffix: &[u8]| [&pattern[..star], element, suffix].concat();
    let rest = &pattern[star + 1..];
    match memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len()) {
        Some(arrow) => db
            .get::<Hash>(&key(&rest[..arrow]))
            .ok()?
            .get(&rest[arrow + 2..])
            .map(Bytes::copy_from_slice),
        None => db.string(&key(rest)).ok()?.map(Record::to_value),
    }
}

impl<'a> Sort<'a> {
    fn parse(args: &'a [Bytes], may_store: bool) -> Parsed<Self> {
        let mut sort = Self { key: &args[1], ..Self::default() };
        let mut options = Options(&args[2..]);
        while let Some(option) = options.keyword() {
            match &*option {
                "ASC" => sort.is_descending = false,
                "DESC" => sort.is_descending = true,
                "ALPHA" => sort.is_alpha = true,
                "LIMIT" => sort.limit = Some(options.limit()?),
                "STORE" if may_store => sort.destination = Some(options.value()?),
                "BY" => sort.keeps_order |= !sort.by.insert(options.value()?).contains(&b'*'),
                "GET" => sort.gets.push(options.value()?),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if sort.gets.is_empty() {
            sort.gets.push(b"#");
        }
        Ok(sort)
    }

    fn run(mut self, db: Reader) -> Parsed<Vec<Option<Bytes>>> {
        let elements: Vec<Bytes> = match db.record(self.key).map(Record::value_type) {
            Some(Type::SortedSet) => db
                .get::<SortedSet>(self.key)?
                .iter()
                .map(|(member, _)| Bytes::copy_from_slice(member))
                .collect(),
            Some(Type::Set) => {
                // A set has no order to keep. Redis promises this one in scripts and with STORE.
                if self.keeps_order {
                    (self.keeps_order, self.is_alpha, self.by) = (false, true, None);
                }
                db.get::<Set>(self.key)?.members().map(Bytes::copy_from_slice).collect()
            }
            _ => db.get::<List>(self.key)?.iter().map(Bytes::copy_from_slice).collect(),
        };
        db.store.work.add_elements(elements.len());
        offload_if(elements.len() * self.gets.len() >= LONG_COST, || self.sorted(db, elements))
    }

    fn sorted(&self, db: Reader, mut elements: Vec<Bytes>) -> Parsed<Vec<Option<Bytes>>> {
        let mut bytes = 0;
        let mut fetch = |pattern: &[u8], element: &Bytes| {
            let value = look_up(db, pattern, element);
            bytes += size_of::<Bytes>() + value.as_ref().map_or(0, Bytes::len);
            ensure!(bytes <= REPEATED_BYTES_MAX, TOO_LARGE);
            Ok(value)
        };
        if !self.keeps_order {
            let weigh = |element: Bytes| {
                let weight = fetch(self.by.unwrap_or(b"#"), &element)?;
                if self.is_alpha {
                    return Ok(((0.0, weight), element));
                }
                // Redis reads the weight as a C string.
                let digits = weight
                    .as_ref()
                    .and_then(|weight| weight.split(|byte| *byte == 0).next())
                    .filter(|digits| !digits.is_empty());
                let score =
                    digits.map_or(Some(0.0), |digits| parse_double(digits.trim_ascii_start()));
                let score = score
                    .ok_or(Frame::error("ERR One or more scores can't be converted into double"))?;
                Ok(((score, Some(element.clone())), element))
            };
            let mut weighed: Vec<_> = elements.into_iter().map(weigh).collect::<Parsed<_>>()?;
            weighed.sort_by(|(first, _), (second, _)| {
                let order = first.partial_cmp(second).unwrap_or(Ordering::Equal);
                if self.is_descending { order.reverse() } else { order }
            });
            elements = weighed.into_iter().map(|(_, element)| element).collect();
        } else if self.is_descending {
            elements.reverse();
        }
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let page = elements.iter().skip(offset.max(0) as usize).take(count as usize);
        let wanted =
            page.flat_map(|element| self.gets.iter().map(move |pattern| (pattern, element)));
        wanted.map(|(pattern, element)| fetch(pattern, element)).collect()
    }
}

pub fn sort_ro(args: &[Bytes]) -> Parsed<impl Query> {
    let sort = Sort::parse(args, false)?;
    Ok(move |db: Reader| sort.run(db).map(Frame::array))
}

pub fn sort(args: &[Bytes]) -> Parsed<impl Update> {
    let sort = Sort::parse(args, true)?;
    Ok(move |db: &mut Writer| {
        let Some(destination) = sort.destination else {
            return sort.run(db.read()).map(Frame::array);
        };
        let mut list = List::default();
        paced(sort.run(db.read())?).for_each(|value| list.push(&[&value.unwrap_or_default()]));
        db.replace(destination, "sortstore", list)
    })
}
