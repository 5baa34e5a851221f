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

use squall_kvserver_core::store::{Change, ChangeKind};

use super::prelude::*;
use crate::change_feed::Filter;

const COUNT_DEFAULT: usize = 1000;
/// Caps `BLOCK`, because the wait does not notice a client that disconnects.
const WAIT_MAX: Duration = Duration::from_secs(60);

pub fn changes(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let unsigned = |argument: &Bytes| u64::try_from(integer(argument)?).map_err(|_| SYNTAX_ERROR);
    let (seen, mut options) = (unsigned(&args[1])?, Options(&args[2..]));
    let (mut filter, mut count_max, mut wait) = (Filter::Everything, COUNT_DEFAULT, Duration::ZERO);
    while let Some(option) = options.keyword() {
        let value = options.value()?;
        match &*option {
            "KEY" if filter == Filter::Everything => filter = Filter::Key(value.to_vec()),
            "PREFIX" if filter == Filter::Everything => filter = Filter::Prefix(value.to_vec()),
            "COUNT" => count_max = unsigned(value)?.max(1) as usize,
            // 0 means as long as possible, as in Redis.
            "BLOCK" if value == "0" => wait = WAIT_MAX,
            "BLOCK" => wait = Duration::from_millis(unsigned(value)?).min(WAIT_MAX),
            _ => return Err(SYNTAX_ERROR),
        }
    }
    // Earlier replies must not wait for the next change.
    connection.flush();
    let page =
        connection.front.cluster.changes(connection.database, seen, &filter, count_max, wait);
    // The wait does not make a request slow.
    connection.session.received = Instant::now();
    connection.recheck(&[Call::find(args.to_vec())?])?;
    let page = page.map_err(|error| error!("COMPACTED {error}"))?;
    Ok(array![page.seen, Frame::array(page.changes.into_iter().map(change))])
}

fn change(Change { revision, kind }: Change) -> Frame {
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
        InDatabase(_, kind) => change(Change { revision, kind: *kind }),
    }
}
