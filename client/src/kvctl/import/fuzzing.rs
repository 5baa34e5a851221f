//! The entry point of `fuzz/src/bin/replication.rs`. Compiled only for it.

use super::Progress;
use super::commands::{Cursor, read_transaction};
use super::load::Loader;
use super::translate::translate;

/// Reads and translates a primary's commands, up to the first that cannot be read.
///
/// # Panics
/// If an offset is wrong, or a translation is an empty command.
pub fn follow_stream(stream: &[u8]) {
    let progress = &Progress::new(false);
    let loader = Loader::new(Default::default(), true, false, progress);
    let (mut rest, mut cursor) = (stream, Cursor::default());
    while let Ok(commands) = read_transaction(&mut rest, &mut cursor) {
        assert_eq!(cursor.offset as usize, stream.len() - rest.len());
        for (_, command) in commands {
            assert!(!translate(&loader, &command).unwrap_or_default().iter().any(Vec::is_empty));
        }
    }
}
