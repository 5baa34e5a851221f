//! The commands that describe a Bloom filter, and those that move it in chunks.

use alloc::borrow::Cow;

use squall_rdb::{FilterHeader, LayerHeader};

use super::{NOT_FOUND, check_size};
use crate::command::prelude::*;
use crate::store::types::Bloom;

const CHUNK_BYTES_MAX: usize = 16 << 20;
/// The iterator that comes with the header. A later one is 1 more than the end of its chunk.
const HEADER_ITERATOR: i64 = 1;

const BAD_DATA: Frame = Frame::error("ERR received bad data");

fn existing<'a>(db: Reader<'a>, key: &[u8]) -> Parsed<Cow<'a, Bloom>> {
    db.find(key)?.ok_or(NOT_FOUND)
}

/// `BF.CARD key`
pub fn card(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.get::<Bloom>(&args[1])?.header().items().into()))
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
pub fn info(args: &[Bytes]) -> Parsed<impl Query> {
    ensure!(args.len() <= 3, wrong_arity("bf.info"));
    Ok(move |db: Reader| {
        let filter = existing(db, &args[1])?;
        let capacities = filter.header().layers.iter().map(|layer| layer.capacity);
        let facts: [(_, _, Frame); 5] = [
            ("CAPACITY", "Capacity", capacities.fold(0, u64::saturating_add).into()),
            ("SIZE", "Size", filter.bytes().into()),
            ("FILTERS", "Number of filters", filter.len().into()),
            ("ITEMS", "Number of items inserted", filter.header().items().into()),
            (
                "EXPANSION",
                "Expansion rate",
                filter.expansion().map(|it| u64::from(it.get())).into(),
            ),
        ];
        let pair = |(_, label, value)| (Frame::status(label), value);
        let Some(wanted) = args.get(2) else { return Ok(Frame::Map(facts.map(pair).into())) };
        let fact = facts.into_iter().find(|(option, ..)| is(wanted, option));
        let (label, value) = pair(fact.ok_or(error!("Invalid information value"))?);
        Ok(match db.protocol {
            Protocol::Resp2 => array![value],
            Protocol::Resp3 => Frame::Map(vec![(label, value)]),
        })
    })
}

/// `BF.DEBUG key`
pub fn debug(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let filter = existing(db, &args[1])?;
        let header = filter.header();
        let width = if header.options & FilterHeader::WIDE_HASH == 0 { 32 } else { 64 };
        let line = |layer: &LayerHeader| {
            let LayerHeader { bytes, hashes, capacity, items, .. } = layer;
            let (bits, ratio) = (layer.bits(), six_digits(layer.error_rate));
            format!(
                "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:{width} capacity:{capacity} \
                 size:{items} ratio:{ratio}"
            )
        };
        let total = format!("size:{}", header.items());
        Ok(Frame::bulks([total].into_iter().chain(header.layers.iter().map(line))))
    })
}

/// Formats a number between 0 and 1 as C's `%g` does.
fn six_digits(rate: f64) -> String {
    let scientific = format!("{rate:.5e}");
    let rounded = scientific.parse().unwrap_or(rate);
    match scientific.split_once("e-") {
        Some((digits, exponent)) if rounded < 1e-4 => {
            format!("{}e-{exponent:0>2}", digits.trim_end_matches('0').trim_end_matches('.'))
        }
        _ => rounded.to_string(),
    }
}

/// `BF.SCANDUMP key iterator`
pub fn scandump(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let filter = existing(db, &args[1])?;
        let iterator = parse_integer(&args[2]).ok_or(error!("Second argument must be numeric"))?;
        if iterator == 0 {
            return Ok(array![HEADER_ITERATOR, Frame::Bulk(filter.header().to_chunk().into())]);
        }
        let offset = usize::try_from(iterator.saturating_sub(HEADER_ITERATOR)).ok();
        let chunk = offset.and_then(|at| filter.chunk(at, CHUNK_BYTES_MAX)).unwrap_or_default();
        db.store.work.add_bytes(chunk.len());
        let next = if chunk.is_empty() { 0 } else { iterator + chunk.len() as i64 };
        Ok(array![next, Frame::Bulk(chunk.into())])
    })
}

/// `BF.LOADCHUNK key iterator data`
pub fn loadchunk(args: &[Bytes]) -> Parsed<impl Update> {
    const EVENT: &str = "bloom.loadchunk";
    let iterator = parse_integer(&args[2]).ok_or(error!("ERR Second argument must be numeric"))?;
    let (key, mut chunk) = (&args[1], &args[3][..]);
    Ok(move |db: &mut Writer| {
        if iterator == HEADER_ITERATOR && db.read().record(key).is_none() {
            let header = FilterHeader::take_chunk(&mut chunk).filter(|_| chunk.is_empty());
            let header = header.ok_or(BAD_DATA)?;
            check_size(db, header.bytes())?;
            db.edit(key, EVENT, |filter: &mut Bloom| filter.replace(Bloom::of_header(header)))?;
            return Ok(Frame::OK);
        }
        let filter = existing(db.read(), key)?;
        ensure!(iterator > 0 && iterator >= chunk.len() as i64, BAD_DATA);
        let offset = (iterator as usize - chunk.len()).wrapping_sub(HEADER_ITERATOR as usize);
        let room = filter.room_at(offset).ok_or(error!("ERR invalid offset - no link found"))?;
        ensure!(chunk.len() <= room, "ERR invalid chunk - Too big for current filter");
        db.edit(key, EVENT, |filter: &mut Bloom| filter.load_chunk(offset, chunk))?;
        Ok(Frame::OK)
    })
}
