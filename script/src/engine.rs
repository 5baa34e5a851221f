//! The commands that run scripts or change the catalog.

use crate::{Bytes, Catalog, Frame, Host, Run};

/// The interpreter and its caches.
#[derive(Debug, Default)]
pub struct Engine {}

impl Engine {
    /// Runs a command.
    pub fn execute(&mut self, _: &mut Catalog, _: &mut dyn Host, _: Run, _: &[Bytes]) -> Frame {
        Frame::error("ERR scripts are not available")
    }
}
