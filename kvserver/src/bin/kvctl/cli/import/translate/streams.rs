//! Expresses the stream commands and options that Redis has added since 8.2.

use anyhow::{Context, Result, bail};
use bytes::Bytes;

use super::options::Counted;
use super::scripts::{DELETE_ENTRY, RELEASE_ENTRY};
use crate::cli::Command;
use crate::cli::import::producers::record_message;
use crate::cli::import::words::{MALFORMED, keyword};

/// `XADD` or `XTRIM`, without the options that have no effect. The primary has made the threshold
/// of a trim exact, and has chosen the id, which `IDMP` does not accept.
pub fn add_or_trim(
    name: &str,
    key: &Bytes,
    mut rest: &[Bytes],
    has_later_commands: bool,
) -> Result<Vec<Command>> {
    enum Step {
        Keep { words: usize },
        Drop { words: usize },
    }
    let mut kept = command![name, key];
    let mut message = None;
    let mut record = None;
    while let Some(option) = rest.first() {
        let has_operator = rest.get(1).is_some_and(|next| next == "=" || next == "~");
        let step = match &*keyword(option) {
            "MAXLEN" | "MINID" if has_operator => Step::Keep { words: 3 },
            "MAXLEN" | "MINID" => Step::Keep { words: 2 },
            "NOMKSTREAM" | "KEEPREF" => Step::Drop { words: 1 },
            "LIMIT" | "IDMPAUTO" => Step::Drop { words: 2 },
            "IDMP" => {
                message = rest.get(1..3).filter(|_| has_later_commands);
                Step::Drop { words: 3 }
            }
            "DELREF" | "ACKED" if has_later_commands => Step::Keep { words: 1 },
            policy @ ("DELREF" | "ACKED") => bail!("{policy} needs feature level 6"),
            // The id, and then fields that may have the names of options.
            _ => {
                record = message.map(|names| record_message(key, &names[0], &names[1], option));
                Step::Keep { words: rest.len() }
            }
        };
        match step {
            Step::Keep { words } => {
                kept.extend_from_slice(rest.split_off(..words).context(MALFORMED)?);
            }
            Step::Drop { words } => rest = rest.get(words..).context(MALFORMED)?,
        }
    }
    Ok([kept].into_iter().chain(record).collect())
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS count id...`, and `XACKDEL` with a group.
pub fn delete_entries(key: &Bytes, group: Option<&Bytes>, args: &[Bytes]) -> Result<Vec<Command>> {
    let Counted { items: ids, options } = Counted::after("IDS", args)?;
    let policy = options.first().map_or("KEEPREF".into(), |policy| keyword(policy));
    let mut commands = Vec::new();
    for [id] in ids {
        let mut command = command!["EVAL", DELETE_ENTRY, "1", key, whole_id(id), policy];
        command.extend(group.cloned());
        commands.push(command);
    }
    Ok(commands)
}

/// `XNACK key group mode IDS count id... [RETRYCOUNT count] [FORCE]`
pub fn release_entries(
    key: &Bytes,
    group: &Bytes,
    mode: &Bytes,
    args: &[Bytes],
) -> Result<Vec<Command>> {
    let Counted { items: ids, options } = Counted::after("IDS", args)?;
    let mut force = "";
    let mut retry_count = None;
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match &*keyword(option) {
            "FORCE" => force = "FORCE",
            "RETRYCOUNT" => retry_count = Some(options.next().context(MALFORMED)?),
            _ => bail!(MALFORMED),
        }
    }
    let mut commands = Vec::new();
    for [id] in ids {
        let mut command =
            command!["EVAL", RELEASE_ENTRY, "1", key, group, whole_id(id), keyword(mode), force];
        command.extend(retry_count.cloned());
        commands.push(command);
    }
    Ok(commands)
}

/// At the end of a range, an id without a sequence number would mean all of its millisecond.
fn whole_id(id: &[u8]) -> Vec<u8> {
    [id, if id.contains(&b'-') { b"" } else { b"-0" }].concat()
}
