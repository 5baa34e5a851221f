//! Counts the work of commands that neither their arguments nor their replies show.

use super::Counter;

/// This many bytes of a string count as one element.
pub(crate) const ELEMENT_BYTES: usize = 16;

/// The elements that commands have examined. Not part of the state.
///
/// Scripts are charged for them, so a command's count must be equal on all replicas, and changes
/// only with a feature level.
#[derive(Debug, Default)]
pub(crate) struct WorkCounter(Counter);

impl WorkCounter {
    pub fn add_elements(&self, elements: usize) {
        self.0.add(elements);
    }

    pub fn add_bytes(&self, bytes: usize) {
        self.add_elements(bytes / ELEMENT_BYTES);
    }

    /// Returns the elements since the last call.
    pub fn take(&self) -> usize {
        self.0.take()
    }
}
