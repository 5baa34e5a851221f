//! The commands of Bloom filters, as in Redis 8: those that create, fill and search one.
//!
//! `inspect.rs` describes a filter, and moves it in chunks. The filter is in `store/types/bloom/`.

pub mod inspect;

use alloc::borrow::Cow;
use core::ops::RangeInclusive;

use crate::command::prelude::*;
use crate::store::types::bloom::{Bloom, Design, Refusal};

/// What a filter gets unless a command says otherwise.
const DEFAULT: Design = Design { capacity: 100, error_rate: 0.01, expansion: 2, scales: true };
const CAPACITIES: RangeInclusive<i64> = 1..=1 << 30;
const EXPANSIONS: RangeInclusive<i64> = 0..=32_768;
/// A higher error rate counts as this one.
const ERROR_RATE_MAX: f64 = 0.25;

const NOT_FOUND: Frame = Frame::error("ERR not found");
const FULL: Frame = Frame::error("ERR non scaling filter is full");

/// Whether a command takes one item, or replies with an array.
#[derive(Clone, Copy)]
pub enum Items {
    One,
    Many,
}

impl Items {
    fn reply(self, mut replies: impl Iterator<Item = Frame>) -> Frame {
        match self {
            Self::One => replies.next().unwrap_or(Frame::Nil),
            Self::Many => Frame::Array(replies.collect()),
        }
    }
}

fn refusal_reply(refusal: Refusal, bytes_max: u64) -> Frame {
    match refusal {
        Refusal::Full => FULL,
        Refusal::Impossible => Frame::error("ERR problem inserting into filter"),
        Refusal::TooLarge { bytes } => error!(
            "ERR the filter would have {bytes} bytes, the limit is {bytes_max}; raise \
             value_bytes_max, or use several keys"
        ),
    }
}

/// Refuses a filter of this size, beyond the limit on a value or that on memory.
pub(crate) fn check_size(db: &Writer, bytes: u64) -> Parsed<()> {
    let bytes_max = db.value_bytes_max;
    ensure!(bytes <= bytes_max, refusal_reply(Refusal::TooLarge { bytes }, bytes_max));
    db.check_fits_memory(bytes)?;
    db.check_reserve(bytes as usize)
}

fn create(db: &Writer, design: Design) -> Parsed<Bloom> {
    let filter = Bloom::create(design, db.value_bytes_max).map_err(|refusal| match refusal {
        Refusal::TooLarge { .. } => refusal_reply(refusal, db.value_bytes_max),
        _ => Frame::error("ERR could not create filter"),
    })?;
    check_size(db, filter.header().bytes()).map(|()| filter)
}

fn checked_error_rate(rate: f64) -> Option<f64> {
    (rate > 0.0 && rate < 1.0).then(|| rate.min(ERROR_RATE_MAX))
}

/// `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`
pub fn reserve(args: &[Bytes]) -> Parsed<impl Update> {
    ensure!(args.len() <= 7, wrong_arity("bf.reserve"));
    let rate = parse_double(&args[2]).ok_or(error!("ERR bad error rate"))?;
    let error_rate = checked_error_rate(rate)
        .ok_or(error!("ERR error rate must be in the range (0.000000, 1.000000)"))?;
    let capacity = parse_integer(&args[3]).ok_or(error!("ERR bad capacity"))?;
    ensure!(CAPACITIES.contains(&capacity), "ERR capacity must be in the range [1, 1073741824]");
    let options = &args[4..];
    let scales = !options.iter().any(|option| is(option, "NONSCALING"));
    let mut design = Design { capacity: capacity as u64, error_rate, scales, ..DEFAULT };
    // Redis ignores other words.
    if let Some(at) = options.iter().position(|option| is(option, "EXPANSION")) {
        let expansion = options.get(at + 1).ok_or(error!("ERR no expansion"))?;
        let expansion = parse_integer(expansion).ok_or(error!("ERR bad expansion"))?;
        ensure!(scales || expansion == 0, "Nonscaling filters cannot expand");
        ensure!(EXPANSIONS.contains(&expansion), "ERR expansion must be in the range [0, 32768]");
        (design.expansion, design.scales) = (expansion as u32, expansion > 0);
    }
    Ok(move |db: &mut Writer| {
        ensure!(db.read().find::<Bloom>(&args[1])?.is_none(), "ERR item exists");
        let new = create(db, design)?;
        db.edit(&args[1], "bloom.reserve", |filter: &mut Bloom| filter.replace(new))?;
        Ok(Frame::OK)
    })
}

/// `BF.ADD key item` and `BF.MADD key item ...`
pub fn add(args: &[Bytes], count: Items) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| add_items(db, &args[1], Some(DEFAULT), &args[2..], count))
}

/// `BF.INSERT key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING]
/// ITEMS item ...`
pub fn insert(args: &[Bytes]) -> Parsed<impl Update> {
    let (mut design, mut creates) = (DEFAULT, true);
    let mut options = Options(&args[2..]);
    let incomplete = || wrong_arity("bf.insert");
    let within = |range: RangeInclusive<i64>, it| parse_integer(it).filter(|it| range.contains(it));
    loop {
        let option = options.keyword().ok_or_else(incomplete)?;
        let mut value = || options.value().map(|value| &value[..]).map_err(|_| incomplete());
        // Redis looks at no more letters than these.
        match option.as_bytes() {
            [b'I', ..] => break,
            [b'C', ..] => {
                design.capacity =
                    within(CAPACITIES, value()?).ok_or(error!("Bad capacity"))? as u64;
            }
            [b'E', b'R', ..] => {
                let rate = parse_double(value()?).and_then(checked_error_rate);
                design.error_rate = rate.ok_or(error!("Bad error rate"))?;
            }
            [b'E', ..] => {
                let expansion = within(EXPANSIONS, value()?).ok_or(error!("Bad expansion"))?;
                design.expansion = expansion as u32;
            }
            [b'N', _, b'C', ..] => creates = false,
            [b'N', ..] => design.scales = false,
            _ => return Err(error!("Unknown argument received")),
        }
    }
    design.scales &= design.expansion > 0;
    let items = options.rest();
    ensure!(!items.is_empty(), incomplete());
    Ok(move |db: &mut Writer| {
        add_items(db, &args[1], creates.then_some(design), items, Items::Many)
    })
}

/// Creates an absent filter if there is a `design`. The first refusal ends the replies.
fn add_items(
    db: &mut Writer,
    key: &[u8],
    design: Option<Design>,
    items: &[Bytes],
    count: Items,
) -> Outcome {
    let stored = db.read().find::<Bloom>(key)?;
    let new = if stored.is_none() { Some(create(db, design.ok_or(NOT_FOUND)?)?) } else { None };
    let bytes_max = db.value_bytes_max;
    if let Some(filter) = stored.as_deref().or(new.as_ref()) {
        let growth_bytes = filter.growth_bytes(items.len());
        // A larger layer is refused when an item needs it.
        if (1..=bytes_max).contains(&growth_bytes) {
            db.check_fits_memory(filter.header().bytes() + growth_bytes)?;
            db.check_reserve(growth_bytes as usize)?;
        }
    }
    let (reply, probes) = db.edit(key, "bloom.add", |filter: &mut Bloom| {
        if let Some(new) = new {
            filter.replace(new);
        }
        let mut is_refused = false;
        let reply = count.reply(paced(items).map_while(|item| {
            let added = (!is_refused).then(|| filter.add(item, bytes_max))?;
            is_refused = added.is_err();
            Some(added.map_or_else(|refusal| refusal_reply(refusal, bytes_max), Frame::Boolean))
        }));
        (reply, filter.probes_max())
    })?;
    db.store.work.add_elements(probes * items.len());
    Ok(reply)
}

/// `BF.EXISTS key item` and `BF.MEXISTS key item ...`. As in Redis, a key of another type has none.
pub fn exists(args: &[Bytes], count: Items) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let filter = db.get::<Bloom>(&args[1]).unwrap_or_else(|_| Cow::Owned(db.empty()));
        let items = &args[2..];
        db.store.work.add_elements(filter.probes_max() * items.len());
        let search = |item: &Bytes| offload_if(item.len() >= LONG_BYTES, || filter.contains(item));
        Ok(count.reply(paced(items).map(search).map(Frame::Boolean)))
    })
}
