//! `XNACK`: a consumer gives pending entries back, and any other can claim them at once.

use super::group::find_group;
use super::id::parse_ids;
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::Id;

/// The count of deliveries that marks an entry as failed for good.
const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// What becomes of an entry's count of deliveries.
#[derive(Clone, Copy)]
enum Deliveries {
    /// `SILENT`
    Decrement,
    /// `FAIL`
    Keep,
    /// `FATAL` or `RETRYCOUNT`
    Set(u64),
}

struct Release {
    ids: Vec<Id>,
    deliveries: Deliveries,
    /// `FORCE`: also releases entries that are not pending.
    is_forced: bool,
}

impl Release {
    /// Parses `mode IDS count id ... [RETRYCOUNT count] [FORCE]`.
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        let mut options = Options(args);
        let mut deliveries = match &*keyword(options.value()?) {
            "SILENT" => Deliveries::Decrement,
            "FAIL" => Deliveries::Keep,
            "FATAL" => Deliveries::Set(DELIVERIES_MAX),
            _ => return Err(Frame::error("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let mut ids = None;
        let mut is_forced = false;
        while let Ok(option) = options.value() {
            let has_value = !options.rest().is_empty();
            match &*keyword(option) {
                "FORCE" => is_forced = true,
                "IDS" if has_value => {
                    let count =
                        at_least(1, options.value()?, "ERR numids must be a positive integer")?;
                    let mismatch = |_| Frame::error("ERR number of IDs doesn't match numids");
                    ids = Some(options.values(count).map_err(mismatch)?);
                }
                "RETRYCOUNT" if has_value => {
                    let count = options.integer()?;
                    ensure!(count >= 0, "ERR Invalid RETRYCOUNT value, must be >= 0");
                    deliveries = Deliveries::Set(count as u64);
                }
                _ => return Err(error!("ERR Unrecognized XNACK option '{}'", text(option))),
            }
        }
        let ids = ids.ok_or(Frame::error("ERR syntax error, expected IDS keyword"))?;
        Ok(Self { ids: parse_ids(ids)?, deliveries, is_forced })
    }

    /// Returns whether it has released the entry.
    fn apply(&self, stream: &mut Stream, name: &[u8], id: Id) -> bool {
        let old = match stream.group(name).and_then(|group| group.pending(id)) {
            Some(pending) => pending.deliveries.min(DELIVERIES_MAX),
            None if self.is_forced && stream.get(id).is_some() => 0,
            None => return false,
        };
        let deliveries = match self.deliveries {
            Deliveries::Decrement => old.saturating_sub(1),
            Deliveries::Keep => old,
            Deliveries::Set(count) => count,
        };
        stream.group_mut(name).release(id, deliveries);
        true
    }
}

/// `XNACK key group <SILENT|FAIL|FATAL> IDS count id ... [RETRYCOUNT count] [FORCE]`
pub fn xnack(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    let name = &args[2];
    Ok(move |db: &mut Writer| {
        let release = {
            let stream = db.read().get::<Stream>(key)?;
            let group = find_group(&stream, key, name)?;
            let release = Release::parse(&args[3..])?;
            if release.is_forced {
                db.check_reserve(group.growth_bytes(b"", release.ids.len()))?;
            }
            release
        };
        db.edit(key, "xnack", |stream: &mut Stream| {
            count_changes(&release.ids, |id| release.apply(stream, name, *id)).into()
        })
    })
}
