//! Converts append-only files to RDB data, by a replay in a scratch store.
//!
//! The cluster receives only the result. So no command can fail halfway through the import, and
//! none applies to a key that `--merge` keeps.

use anyhow::{Context, Result, bail};

use super::super::{ScratchStore, Server};
use super::commands::{Cursor, ReadError, read_transaction};
use super::input::{Input, expect_end, is_at_command};
use super::load::{Loader, Skipped, unix_ms};
use super::rehearsal::execute;
use super::target::check_database;
use super::translate::translate;
use crate::features;
use crate::limits::Limits;

/// The cluster's limits apply to the result only.
const NO_LIMITS: Limits =
    Limits { key_bytes_max: 1 << 32, value_bytes_max: 1 << 32, request_bytes_max: 1 << 33 };

struct Replay<'a> {
    loader: Loader<'a>,
    store: Box<dyn ScratchStore>,
    skipped: Skipped,
}

/// Returns the state after all `parts`, and what it omits.
pub fn convert(parts: &[Input], loader: &Loader, server: &dyn Server) -> Result<(Input, Skipped)> {
    let mut replay = Replay {
        // As while Redis loads, no key expires: a later command may extend its life.
        loader: Loader::new(NO_LIMITS, true, loader.skips_modules, loader.progress),
        store: server.scratch_store(features::LEVEL, NO_LIMITS, unix_ms())?,
        skipped: Skipped::new(),
    };
    for (part, count) in parts.iter().zip(1..) {
        replay
            .apply(part, count == parts.len())
            .with_context(|| format!("in {}", part.path.display()))?;
    }
    let result = Input::temporary(|out| Ok(replay.store.export(out)?))?;
    Ok((result, replay.skipped))
}

impl Replay<'_> {
    fn apply(&mut self, part: &Input, is_last: bool) -> Result<()> {
        let (Self { loader, store, skipped }, mut cursor) = (self, Cursor::default());
        let (content, size) = &mut part.read()?;
        if !content.fill_buf()?.is_empty() && !is_at_command(content)? {
            let totals = loader.load(content, *size, "replaying", &mut |database, command| {
                execute(&mut **store, database, command)
            })?;
            skipped.extend(totals.skipped);
            cursor.offset = totals.bytes;
            if !is_at_command(content)? {
                return expect_end(content);
            }
        }
        while !content.fill_buf()?.is_empty() {
            let offset = cursor.offset;
            loader.progress.show(format_args!("replaying: {} MiB", offset >> 20))?;
            let commands = match read_transaction(content, &mut cursor) {
                Ok(commands) => commands,
                // What a crash leaves. Redis omits it too, unless `aof-load-truncated` is off.
                Err(ReadError::Ended) if is_last => {
                    loader.progress.warn(format_args!(
                        "{} is truncated: omitted the unfinished command or transaction from byte \
                         {offset} on",
                        part.path.display()
                    ));
                    break;
                }
                Err(ReadError::Io(error)) => return Err(error.into()),
                Err(error) => bail!("{error}; copy it again, or see redis-check-aof"),
            };
            for (database, command) in commands {
                let mut apply = || {
                    check_database(database)?;
                    let mut translated = translate(loader, &command)?.into_iter();
                    translated.try_for_each(|command| execute(&mut **store, database, command))
                };
                apply().with_context(|| format!("at byte {offset}"))?;
            }
        }
        Ok(())
    }
}
