//! The entry point of `fuzz/src/bin/replication.rs`. Compiled only for it.

use super::commands::{Cursor, read_transaction};
use super::load::{LoadOptions, Loader};
use super::translate::translate;
use crate::cli::output::{OutputFormat, Progress};

/// Reads and translates a primary's commands, up to the first that cannot be read.
///
/// # Panics
/// If an offset is wrong, or a translation is an empty command.
pub fn follow_stream(stream: &[u8]) {
    let progress = Progress::new(OutputFormat::Text);
    let options = LoadOptions {
        limits: Default::default(),
        holds_expiries: true,
        skips_modules: false,
        feature_level: squall_client::features::LEVEL,
    };
    let loader = Loader::new(options, &progress);
    let mut rest = stream;
    let mut cursor = Cursor::default();
    while let Ok(transaction) = read_transaction(&mut rest, &mut cursor) {
        assert_eq!(cursor.offset as usize, stream.len() - rest.len());
        for sent in transaction {
            let translated = translate(&loader, &sent.command).unwrap_or_default();
            assert!(translated.iter().all(|command| !command.is_empty()));
        }
    }
}
