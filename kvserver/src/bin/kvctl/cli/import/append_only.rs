//! Converts append-only files to RDB data, by a replay in a scratch store.
//!
//! The cluster receives only the result. So no command can fail halfway through the import, and
//! none applies to a key that `--merge` keeps.

use anyhow::{Context, Result, bail};
use squall_client::features;
use squall_client::limits::Limits;

use super::DatabaseCommand;
use super::commands::{Cursor, ReadError, read_transaction};
use super::expiry::unix_ms;
use super::input::{Content, Input};
use super::load::{LoadOptions, Loader, Skipped};
use super::modules::OtherDialect;
use super::rehearsal::execute;
use super::target::check_database;
use super::translate::translate;
use crate::cli::{ScratchStore, Server};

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
    // As while Redis loads, no key expires: a later command may extend its life.
    let options = LoadOptions {
        limits: NO_LIMITS,
        holds_expiries: true,
        feature_level: features::LEVEL,
        ..loader.options
    };
    let mut replay = Replay {
        loader: Loader::new(options, loader.progress),
        store: server.scratch_store(features::LEVEL, NO_LIMITS, unix_ms())?,
        skipped: Skipped::new(),
    };
    for (index, part) in parts.iter().enumerate() {
        let may_be_truncated = index + 1 == parts.len();
        replay
            .apply_part(part, may_be_truncated)
            .map_err(|error| match error.is::<OtherDialect>() {
                true => error.context("import an RDB file of that server, or use --from"),
                false => error,
            })
            .with_context(|| format!("in {}", part.path.display()))?;
    }
    let result = Input::temporary(|out| Ok(replay.store.export(out)?))?;
    Ok((result, replay.skipped))
}

impl Replay<'_> {
    /// Applies a file that has RDB data, commands, or first one and then the other.
    fn apply_part(&mut self, part: &Input, may_be_truncated: bool) -> Result<()> {
        let progress = self.loader.progress;
        let mut content = part.read()?;
        let mut cursor = Cursor::default();
        if !content.is_at_end()? && !content.is_at_command()? {
            cursor.offset = self.apply_rdb(&mut content)?;
            if !content.is_at_command()? {
                return content.expect_end();
            }
        }
        while !content.is_at_end()? {
            let offset = cursor.offset;
            progress.show(format_args!("replaying: {} MiB", offset >> 20))?;
            let transaction = match read_transaction(&mut content.reader, &mut cursor) {
                Ok(transaction) => transaction,
                // What a crash leaves. Redis omits it too, unless `aof-load-truncated` is off.
                Err(ReadError::Ended) if may_be_truncated => {
                    progress.warn(format_args!(
                        "{} is truncated: omitted the unfinished command or transaction from byte \
                         {offset} on",
                        part.path.display()
                    ));
                    break;
                }
                Err(ReadError::Io(error)) => return Err(error.into()),
                Err(error) => bail!("{error}; copy it again, or see redis-check-aof"),
            };
            for command in &transaction {
                self.apply_command(command).with_context(|| format!("at byte {offset}"))?;
            }
        }
        Ok(())
    }

    /// Returns the size of the RDB data.
    fn apply_rdb(&mut self, content: &mut Content) -> Result<u64> {
        let totals = self.loader.load(content, "replaying", &mut |database, command| {
            execute(&mut *self.store, database, command)
        })?;
        self.skipped.extend(totals.skipped);
        Ok(totals.bytes)
    }

    fn apply_command(&mut self, logged: &DatabaseCommand) -> Result<()> {
        check_database(logged.database)?;
        for command in translate(&self.loader, &logged.command)? {
            execute(&mut *self.store, logged.database, command)?;
        }
        Ok(())
    }
}
