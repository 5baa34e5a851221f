//! `CHANGES`: reads the change feed after a revision.
//!
//! ```text
//! CHANGES seen [KEY key | PREFIX prefix] [COUNT count] [BLOCK milliseconds]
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

use super::prelude::*;
use crate::change_feed::Filter;
use crate::store::{Change, ChangeKind};

const COUNT_DEFAULT: usize = 1000;
/// Caps `BLOCK`, because the wait does not notice a client that disconnects.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq)]
struct Request {
    seen: u64,
    filter: Filter,
    count_max: usize,
    wait: Duration,
}

fn parse(arguments: &[Bytes]) -> Result<Request, Frame> {
    let positive = |argument: &Bytes| u64::try_from(integer(argument)?).map_err(|_| SYNTAX_ERROR);
    let mut query = Request {
        seen: positive(&arguments[1])?,
        filter: Filter::Everything,
        count_max: COUNT_DEFAULT,
        wait: Duration::ZERO,
    };
    let mut options = arguments[2..].chunks_exact(2);
    for option in &mut options {
        let value = &option[1];
        match option[0].to_ascii_uppercase().as_slice() {
            b"KEY" if query.filter == Filter::Everything => {
                query.filter = Filter::Key(value.to_vec())
            }
            b"PREFIX" if query.filter == Filter::Everything => {
                query.filter = Filter::Prefix(value.to_vec())
            }
            b"COUNT" => {
                query.count_max = usize::try_from(positive(value)?).unwrap_or(usize::MAX).max(1)
            }
            // 0 means as long as possible, as in Redis.
            b"BLOCK" => {
                query.wait = match positive(value)? {
                    0 => WAIT_MAX,
                    milliseconds => Duration::from_millis(milliseconds).min(WAIT_MAX),
                };
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
    if options.remainder().is_empty() { Ok(query) } else { Err(SYNTAX_ERROR) }
}

pub fn changes(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let Request { seen, filter, count_max, wait } = parse(args)?;
    // Earlier replies must not wait for the next change.
    connection.flush();
    let page =
        connection.front.cluster.changes(connection.database, seen, &filter, count_max, wait);
    // The wait does not make a request slow.
    connection.session.received = Instant::now();
    let page = page.map_err(|error| error!("COMPACTED {error}"))?;
    Ok(array![page.seen, Frame::array(page.changes.into_iter().map(change))])
}

fn change(change: Change) -> Frame {
    let bytes = |bytes: &[u8]| Frame::Bulk(Bytes::copy_from_slice(bytes));
    let expiry =
        |at_ms: Option<u64>| at_ms.map_or(Frame::Nil, |at_ms| Frame::Integer(at_ms as i64));
    let (kind, rest) = match change.kind {
        ChangeKind::Set { key, value, expires_at_ms } => {
            ("set", vec![bytes(&key), Frame::Bulk(value), expiry(expires_at_ms)])
        }
        ChangeKind::Appended { key, suffix } => ("append", vec![bytes(&key), Frame::Bulk(suffix)]),
        ChangeKind::Expiry { key, expires_at_ms } => {
            ("expiry", vec![bytes(&key), expiry(expires_at_ms)])
        }
        ChangeKind::Removed { key } => ("del", vec![bytes(&key)]),
        ChangeKind::Expired { key } => ("expired", vec![bytes(&key)]),
        ChangeKind::Modified { key, event } => {
            ("modified", vec![bytes(&key), Frame::bulk(&*event)])
        }
        ChangeKind::Swapped => ("swapdb", vec![]),
        ChangeKind::InDatabase(_, kind) => return self::change(Change { kind: *kind, ..change }),
        ChangeKind::Cleared => ("clear", vec![]),
    };
    let head = [Frame::Integer(change.revision as i64), Frame::bulk(kind)];
    Frame::Array(head.into_iter().chain(rest).collect())
}
