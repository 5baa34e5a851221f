//! Removes the oldest entries of a stream, for `XTRIM` and `XADD`.

use super::id::parse_id;
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::Id;

/// Without `LIMIT`, trimming with `~` removes at most this many nodes, as in Redis.
const DEFAULT_LIMIT_NODES: usize = 100;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(Id),
}

/// `<MAXLEN|MINID> [=|~] threshold [LIMIT count]`
#[derive(Clone, Copy, Default)]
pub struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// As the client gave it: 0 is unlimited.
    limit: Option<usize>,
}

impl Trim {
    /// Takes the next option if it is about trimming, and returns whether it was.
    pub fn take_option(&mut self, options: &mut Options) -> Parsed<bool> {
        // A keyword without a value is not an option.
        if options.rest().len() < 2 {
            return Ok(false);
        }
        match options.any_flag(&["LIMIT", "MAXLEN", "MINID"]) {
            None => return Ok(false),
            Some("LIMIT") => {
                let limit = options.integer()?;
                ensure!(limit >= 0, "ERR The LIMIT argument must be >= 0.");
                self.limit = Some(limit as usize);
            }
            Some(strategy) => self.take_threshold(strategy, options)?,
        }
        Ok(true)
    }

    fn take_threshold(&mut self, strategy: &str, options: &mut Options) -> Parsed<()> {
        ensure!(
            self.threshold.is_none(),
            "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
        );
        if options.rest().len() > 1 {
            self.is_approximate = options.any_flag(&["=", "~"]) == Some("~");
        }
        self.threshold = Some(if strategy == "MINID" {
            Threshold::MinId(parse_id(options.value()?)?)
        } else {
            let len = options.integer()?;
            ensure!(len >= 0, "ERR The MAXLEN argument must be >= 0.");
            Threshold::MaxLen(len as usize)
        });
        Ok(())
    }

    fn check_limit_has_threshold(self) -> Parsed<()> {
        ensure!(
            self.threshold.is_some() || self.limit.unwrap_or(0) == 0,
            "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
        );
        Ok(())
    }

    /// Checks the options against each other.
    pub fn check(self) -> Parsed<()> {
        self.check_limit_has_threshold()?;
        ensure!(
            self.is_approximate || self.limit.is_none(),
            "ERR syntax error, LIMIT cannot be used without the special ~ option"
        );
        Ok(())
    }

    /// Returns how many entries it has removed.
    pub fn run(self, db: &mut Writer, key: &[u8]) -> Parsed<usize> {
        let Some(threshold) = self.threshold else { return Ok(0) };
        let node_entries = db.read().setting(Setting::StreamNodeEntries).max(1);
        db.edit(key, "xtrim", |stream: &mut Stream| {
            let mut count = match threshold {
                Threshold::MaxLen(len) => stream.len().saturating_sub(len),
                Threshold::MinId(id) => stream.count_below(id),
            };
            if self.is_approximate {
                let default_limit = node_entries.saturating_mul(DEFAULT_LIMIT_NODES);
                let limit = self.limit.map_or(default_limit, unlimited_if_zero);
                count = round_down_to_nodes(stream, count.min(limit), node_entries);
            }
            stream.trim(count);
            count
        })
    }
}

/// Redis removes whole nodes, and programs expect a short stream to stay as it is. So this takes
/// every `node_entries` added entries as a node.
fn round_down_to_nodes(stream: &Stream, count: usize, node_entries: usize) -> usize {
    if count >= stream.len() {
        return count;
    }
    let removed_earlier = (stream.counters().entries_added as usize).saturating_sub(stream.len());
    count.saturating_sub((removed_earlier + count) % node_entries)
}

/// `XTRIM key <MAXLEN|MINID> [=|~] threshold [LIMIT count]`
pub fn xtrim(args: &[Bytes]) -> Parsed<impl Update> {
    let mut trim = Trim::default();
    let mut options = Options(&args[2..]);
    while trim.take_option(&mut options)? {}
    options.end()?;
    trim.check_limit_has_threshold()?;
    ensure!(
        trim.threshold.is_some(),
        "ERR syntax error, XTRIM must be called with a trimming strategy"
    );
    trim.check()?;
    Ok(move |db: &mut Writer| Ok(trim.run(db, &args[1])?.into()))
}
