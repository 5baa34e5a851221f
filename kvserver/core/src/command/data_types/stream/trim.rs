//! Removes the oldest entries of a stream, for `XTRIM` and `XADD`.

use super::delete::References;
use super::id::parse_id;
use crate::command::prelude::*;
use crate::store::types::stream::Id;
use crate::store::types::{Direction, Stream};

/// Without `LIMIT`, trimming with `~` removes at most this many nodes, as in Redis.
const DEFAULT_LIMIT_NODES: usize = 100;
/// With this many groups, the pauses of a pass over the entries are too far apart.
const MANY_GROUPS: usize = 64;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(Id),
}

/// `<MAXLEN|MINID> [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
#[derive(Clone, Copy, Default)]
pub struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// As the client gave it: 0 is unlimited.
    limit: Option<usize>,
    references: Option<References>,
}

impl Trim {
    /// Takes the next option if it is about trimming, and returns whether it was.
    pub fn take_option(&mut self, options: &mut Options, level: u32) -> Parsed<bool> {
        if level >= SAFEGUARDS && self.references.is_none() {
            self.references = References::take(options);
            if self.references.is_some() {
                return Ok(true);
            }
        }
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
        let references = self.references.unwrap_or_default();
        let mut visited = 0;
        let count = db.edit(key, "xtrim", |stream: &mut Stream| {
            let (excess, bound) = match threshold {
                Threshold::MaxLen(len) => (stream.len().saturating_sub(len), usize::MAX),
                Threshold::MinId(id) => (stream.count_below(id), stream.count_below(id)),
            };
            let count = self.limited(stream, excess, node_entries);
            match references {
                References::Keep => stream.trim(count),
                References::Delete => visited = trim_with_references(stream, count),
                References::Respect => {
                    return trim_acknowledged(stream, count, bound, &mut visited);
                }
            }
            count
        })?;
        db.store.work.add_elements(visited);
        Ok(count)
    }

    /// Returns how many of `excess` entries may be removed.
    fn limited(self, stream: &Stream, excess: usize, node_entries: usize) -> usize {
        if !self.is_approximate {
            return excess;
        }
        let default_limit = node_entries.saturating_mul(DEFAULT_LIMIT_NODES);
        let limit = self.limit.map_or(default_limit, unlimited_if_zero);
        if self.references.unwrap_or_default() == References::Keep {
            return round_down_to_nodes(stream, excess.min(limit), node_entries);
        }
        // Redis then removes single entries, but only from the nodes that the limit covers.
        excess.min(round_down_to_nodes(stream, limit, node_entries))
    }
}

/// Removes the oldest `count` entries, also from the groups. Returns how many groups it inspected.
fn trim_with_references(stream: &mut Stream, count: usize) -> usize {
    let mut oldest = stream.range(Id::MIN..=Id::MAX, Direction::Forward).take(count);
    let Some(first) = oldest.next().map(|entry| entry.id) else { return 0 };
    let last = oldest.last().map_or(first, |entry| entry.id);
    stream.remove_references(first..=last);
    stream.trim(count);
    stream.groups().len()
}

/// Removes up to `count` of the oldest `bound` entries, but none that a group still needs. Returns
/// their number, and counts the lookups in `visited`.
fn trim_acknowledged(
    stream: &mut Stream,
    count: usize,
    bound: usize,
    visited: &mut usize,
) -> usize {
    let read_by_all = stream.groups().map(|(_, group)| group.last_id).min().unwrap_or(Id::MAX);
    let groups = stream.groups().len();
    let candidates = stream.range(Id::MIN..=read_by_all, Direction::Forward).take(bound);
    let ids: Vec<Id> = offload_if(count > 0 && groups >= MANY_GROUPS, || {
        let ids = candidates.map(|entry| entry.id).inspect(|_| *visited += groups);
        ids.filter(|id| !stream.is_referenced(*id)).take(count).collect()
    });
    for id in paced(&ids) {
        stream.trim_entry(*id);
    }
    ids.len()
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

/// `XTRIM key <MAXLEN|MINID> [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
pub fn xtrim(args: &[Bytes], level: u32) -> Parsed<impl Update> {
    let mut trim = Trim::default();
    let mut options = Options(&args[2..]);
    while trim.take_option(&mut options, level)? {}
    options.end()?;
    trim.check_limit_has_threshold()?;
    ensure!(
        trim.threshold.is_some(),
        "ERR syntax error, XTRIM must be called with a trimming strategy"
    );
    trim.check()?;
    Ok(move |db: &mut Writer| Ok(trim.run(db, &args[1])?.into()))
}
