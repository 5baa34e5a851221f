//! Adds and lists the entries of a stream.

use core::ops::RangeInclusive;

use super::id::{parse_id, parse_part, parse_range};
use super::idempotence::Idempotence;
use super::trim::Trim;
use crate::command::prelude::*;
use crate::store::types::stream::Id;
use crate::store::types::{Direction, Stream};

const ID_TOO_SMALL: Frame = Frame::error(
    "ERR The ID specified in XADD is equal or smaller than the target stream top item",
);
const IDS_EXHAUSTED: Frame =
    Frame::error("ERR The stream has exhausted the last possible ID, unable to add more items");

/// The id that `XADD` asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    /// `*`
    Automatic,
    /// `ms-*`
    InMillisecond(u64),
    Exactly(Id),
}

impl NewId {
    fn parse(argument: &[u8]) -> Parsed<Self> {
        Ok(match argument {
            b"*" => NewId::Automatic,
            [ms @ .., b'-', b'*'] => NewId::InMillisecond(parse_part(ms)?),
            id => NewId::Exactly(parse_id(id)?),
        })
    }

    /// Returns the ids that the client accepts. The entry gets the lowest that is still free.
    fn accepted(self, unix_ms: u64) -> RangeInclusive<Id> {
        match self {
            NewId::Automatic => Id::new(unix_ms, 0)..=Id::MAX,
            NewId::InMillisecond(ms) => Id::new(ms, 0)..=Id::new(ms, u64::MAX),
            NewId::Exactly(id) => id..=id,
        }
    }
}

/// `XADD key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO producer|IDMP producer message]
/// [<MAXLEN|MINID> [=|~] threshold [LIMIT count]] <*|id> <field value> ...`
pub fn xadd(args: &[Bytes], level: u32) -> Parsed<impl Update> {
    let key = &args[1];
    let mut trim = Trim::default();
    let mut must_exist = false;
    let mut idempotence = None;
    let mut options = Options(&args[2..]);
    loop {
        if options.flag("NOMKSTREAM") {
            must_exist = true;
        } else if level >= SAFEGUARDS && Idempotence::is_next(&options) {
            ensure!(
                idempotence.is_none(),
                "ERR syntax error, IDMP/IDMPAUTO specified multiple times"
            );
            idempotence = Some(Idempotence::take(&mut options)?);
        } else if !trim.take_option(&mut options, level)? {
            break;
        }
    }
    // Without an id there are no fields either, which is the error to report.
    let new_id = options.value().map_or(Ok(NewId::Automatic), |id| NewId::parse(id))?;
    ensure!(
        idempotence.is_none() || new_id == NewId::Automatic,
        "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"
    );
    trim.check()?;
    let fields = options.rest();
    ensure!(!fields.is_empty() && fields.len().is_multiple_of(2), wrong_arity("xadd"));
    ensure!(
        new_id != NewId::Exactly(Id::MIN),
        "ERR The ID specified in XADD must be greater than 0-0"
    );
    Ok(move |db: &mut Writer| {
        if must_exist && db.read().record(key).is_none() {
            return Ok(Frame::Nil);
        }
        let unix_ms = db.store.to_unix_ms(db.now_ms);
        let identity = idempotence.map(|idempotence| idempotence.identify(fields));
        if let Some(identity) = &identity
            && let Some(id) = identity.count_repeat(db, key)?
        {
            return Ok(id.into());
        }
        let accepted = new_id.accepted(unix_ms);
        let id = db.edit(key, "xadd", |stream: &mut Stream| {
            let first_free = stream.counters().last_id.next().ok_or(IDS_EXHAUSTED)?;
            let id = first_free.max(*accepted.start());
            ensure!(id <= *accepted.end(), ID_TOO_SMALL);
            stream.add(id, fields);
            match &identity {
                Some(identity) => identity.remember(stream, id, unix_ms),
                None => stream.purge_producers(unix_ms),
            }
            Ok(id)
        })??;
        trim.run(db, key)?;
        Ok(id.into())
    })
}

/// `XRANGE key start end [COUNT count]` and `XREVRANGE key end start [COUNT count]`
pub fn xrange(args: &[Bytes], direction: Direction) -> Parsed<impl Query> {
    let ids = match direction {
        Direction::Forward => parse_range(&args[2], &args[3])?,
        Direction::Reverse => parse_range(&args[3], &args[2])?,
    };
    let mut count = usize::MAX;
    let mut options = Options(&args[4..]);
    while options.flag("COUNT") {
        count = options.integer()?.max(0) as usize;
    }
    options.end()?;
    Ok(move |db: Reader| {
        let Some(stream) = db.find::<Stream>(&args[1])? else { return Ok(Frame::EMPTY) };
        if count == 0 {
            return Ok(Frame::NilArray);
        }
        Ok(Frame::array(stream.range(ids, direction).take(count)))
    })
}

/// The counters that `XSETID` sets. `None` leaves one as it is.
struct NewCounters {
    last_id: Id,
    entries_added: Option<u64>,
    max_deleted_id: Option<Id>,
}

impl NewCounters {
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        let last_id = parse_id(&args[0])?;
        let mut new = Self { last_id, entries_added: None, max_deleted_id: None };
        let mut options = Options(&args[1..]);
        while let Some(option) = options.keyword() {
            match &*option {
                "ENTRIESADDED" => {
                    let added = options.integer()?;
                    ensure!(added >= 0, "ERR entries_added must be positive");
                    new.entries_added = Some(added as u64);
                }
                "MAXDELETEDID" => {
                    let id = parse_id(options.value()?)?;
                    ensure!(
                        id <= last_id,
                        "ERR The ID specified in XSETID is smaller than the provided \
                         max_deleted_entry_id"
                    );
                    // Redis takes 0-0 for no id.
                    new.max_deleted_id = (id != Id::MIN).then_some(id);
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(new)
    }

    fn apply(self, stream: &mut Stream) -> Outcome {
        ensure!(
            stream.last().is_none_or(|last| last.id <= self.last_id),
            "ERR The ID specified in XSETID is smaller than the target stream top item"
        );
        ensure!(
            self.entries_added.is_none_or(|added| added >= stream.len() as u64),
            "ERR The entries_added specified in XSETID is smaller than the target stream length"
        );
        let mut counters = stream.counters();
        counters.last_id = self.last_id;
        counters.entries_added = self.entries_added.unwrap_or(counters.entries_added);
        counters.max_deleted_id = self.max_deleted_id.unwrap_or(counters.max_deleted_id);
        stream.set_counters(counters);
        Ok(Frame::OK)
    }
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-entry-id]`
pub fn xsetid(args: &[Bytes]) -> Parsed<impl Update> {
    let counters = NewCounters::parse(&args[2..])?;
    Ok(move |db: &mut Writer| {
        ensure!(db.read().record(&args[1]).is_some(), NO_SUCH_KEY);
        if db.store.follows_redis_8() {
            ensure!(
                db.read().get::<Stream>(&args[1])?.counters().max_deleted_id <= counters.last_id,
                "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"
            );
        }
        db.edit(&args[1], "xsetid", |stream| counters.apply(stream))?
    })
}
