//! `CHANGES`: reads the change feed after a revision.
//!
//! ```text
//! CHANGES seen [KEY key | PREFIX prefix] [SLOT slot | SLOT first-last]
//!         [COUNT count] [BLOCK milliseconds]
//! ```
//!
//! The reply is a pair: the revision for the next request, and the changes. Each is an array:
//!
//! ```text
//! revision "set" key value expiry       the expiry in milliseconds since the Unix epoch, or nil
//! revision "append" key suffix
//! revision "expiry" key expiry
//! revision "del" key
//! revision "expired" key
//! revision "modified" key event         a collection, or a part of a string
//! revision "swapdb"
//! revision "clear"
//! ```

use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{
    Options, Outcome, Parsed, SYNTAX_ERROR, ensure, integer, text,
};
use squall_kvserver_core::command::{Call, Footprint, SEVERAL_REVISIONS, Slots, Spec};
use squall_kvserver_core::store::{Change, ChangeKind};
use squall_resp::{Frame, array, error};

use crate::Connection;
use crate::change_feed::{ALL_SLOTS, Filter, Selection, SlotRange};

const COUNT_DEFAULT: usize = 1000;
/// Caps `BLOCK`, because the wait does not notice a client that disconnects.
const WAIT_MAX: Duration = Duration::from_secs(60);

struct Request {
    /// The client has the changes up to this revision.
    seen: u64,
    filter: Filter,
    slots: Option<SlotRange>,
    count_max: usize,
    /// How long to wait while no change passes the filter.
    wait: Duration,
}

impl Request {
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        let mut request = Self {
            seen: unsigned(&args[1])?,
            filter: Filter::Everything,
            slots: None,
            count_max: COUNT_DEFAULT,
            wait: Duration::ZERO,
        };
        let mut options = Options(&args[2..]);
        while let Some(option) = options.keyword() {
            let value = options.value()?;
            let has_filter = request.filter != Filter::Everything;
            match &*option {
                "KEY" if !has_filter => request.filter = Filter::Key(value.to_vec()),
                "PREFIX" if !has_filter => request.filter = Filter::Prefix(value.to_vec()),
                "SLOT" if request.slots.is_none() => request.slots = Some(slot_range(value)?),
                "COUNT" => request.count_max = unsigned(value)?.max(1) as usize,
                // 0 means as long as possible, as in Redis.
                "BLOCK" if value == "0" => request.wait = WAIT_MAX,
                "BLOCK" => request.wait = Duration::from_millis(unsigned(value)?).min(WAIT_MAX),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(request)
    }
}

fn unsigned(argument: &[u8]) -> Parsed<u64> {
    u64::try_from(integer(argument)?).map_err(|_| SYNTAX_ERROR)
}

/// Parses `slot` or `first-last`.
fn slot_range(argument: &[u8]) -> Parsed<SlotRange> {
    let text = text(argument);
    let (first, last) = text.split_once('-').unwrap_or((&*text, &*text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last && ALL_SLOTS.contains(&last) => Ok(first..=last),
        _ => Err(Frame::error("ERR Invalid or out of range slot")),
    }
}

/// Returns the slots in which the keys of a filter can be.
fn slots_of(filter: &Filter, database: u8) -> SlotRange {
    let mut footprint = Footprint::default();
    match filter {
        Filter::Key(key) => footprint.add_key(database, key),
        Filter::Prefix(prefix) => footprint.add_prefix(database, prefix),
        Filter::Everything => {}
    }
    if let Slots::One(slot) = footprint.slots { slot..=slot } else { ALL_SLOTS }
}

/// Refuses a client's `REVISION` that names no partition of a divided database. A client with a
/// cache uses it only as a barrier.
#[inline]
pub fn check_revision(connection: &Connection, call: &Call) -> Parsed<()> {
    if call.is_bare_revision() && !connection.caching.is_on() {
        let Connection { front, database, .. } = connection;
        front.shared.crossings.count_whole(*database, call.spec);
        ensure!(!front.cluster.routing.is_divided(*database), SEVERAL_REVISIONS);
    }
    Ok(())
}

pub fn changes(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let Request { seen, filter, slots, count_max, wait } = Request::parse(args)?;
    let database = connection.database;
    // A client that names slots can follow a split.
    let names_slots = slots.is_some();
    let slots = slots.unwrap_or_else(|| slots_of(&filter, database));
    if !names_slots
        && slots == ALL_SLOTS
        && let Some(command) = Spec::named(b"changes")
    {
        connection.front.shared.crossings.count_whole(database, command);
    }
    let has_all = |own: &SlotRange| own.contains(slots.start()) && own.contains(slots.end());
    let partitions = connection.front.cluster.routing.slot_ranges(database);
    ensure!(partitions.iter().any(|(own, _)| has_all(own)), SEVERAL_REVISIONS);
    // Earlier replies must not wait for the next change.
    connection.flush();
    let selection = Selection { database, slots, filter: &filter, count_max };
    let page = connection.front.cluster.feeds.changes(&selection, seen, wait);
    // The wait does not make a request slow.
    connection.session.received = Instant::now();
    // The user may have lost the permission during the wait.
    connection.recheck(&[Call::find(args.to_vec())?])?;
    let page = page.map_err(|error| error!("COMPACTED {error}"))?;
    Ok(array![page.seen, Frame::array(page.changes.into_iter().map(to_frame))])
}

fn to_frame(Change { revision, kind }: Change) -> Frame {
    use ChangeKind::*;
    let time = |at_ms: Option<u64>| at_ms.map(|at_ms| at_ms as i64);
    match kind {
        Set { key, value, expires_at_ms } => {
            array![revision, "set", &*key, value, time(expires_at_ms)]
        }
        Appended { key, suffix } => array![revision, "append", &*key, suffix],
        Expiry { key, expires_at_ms } => array![revision, "expiry", &*key, time(expires_at_ms)],
        Removed { key } => array![revision, "del", &*key],
        Expired { key } => array![revision, "expired", &*key],
        Modified { key, event } => array![revision, "modified", &*key, event],
        Swapped => array![revision, "swapdb"],
        Cleared => array![revision, "clear"],
        InDatabase(_, kind) => to_frame(Change { revision, kind: *kind }),
    }
}
