//! Bounds the time and the output of one command on documents.
//!
//! A short path can select exponentially many values, so a command may take only a number of
//! *steps* that is linear in its documents and arguments. A step is about a visit of one value.
//! Replicas must refuse the same commands, so the counts change only with a feature level.

use crate::host::yield_to_fibers;
use crate::store::ELEMENT_BYTES;

/// What any command may take, however small its document is.
const BASE_STEPS: usize = 1 << 20;
const STEPS_PER_BYTE: usize = 16;
const STEPS_PER_YIELD: usize = 1 << 13;
const OUTPUT_BYTES_MAX: usize = 512 << 20;

/// The limit that a command has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Excess {
    Steps,
    Output,
}

pub(crate) struct Work {
    steps: usize,
    steps_max: usize,
    steps_since_yield: usize,
    output_bytes: usize,
    output_bytes_max: usize,
}

impl Work {
    pub fn of_command() -> Self {
        Self { steps_max: BASE_STEPS, output_bytes_max: OUTPUT_BYTES_MAX, ..Self::unlimited() }
    }

    /// For one pass over a document.
    pub fn unlimited() -> Self {
        let (steps_max, output_bytes_max) = (usize::MAX, usize::MAX);
        Self { steps: 0, steps_max, steps_since_yield: 0, output_bytes: 0, output_bytes_max }
    }

    /// Raises the limit for a document or an argument of this size.
    pub fn allow_for(&mut self, bytes: usize) {
        self.steps_max = self.steps_max.saturating_add(bytes.saturating_mul(STEPS_PER_BYTE));
    }

    pub fn steps(&self) -> usize {
        self.steps
    }

    #[inline]
    pub fn spend(&mut self, steps: usize) -> Result<(), Excess> {
        self.steps = self.steps.saturating_add(steps);
        self.pause_if_due(steps);
        if self.steps <= self.steps_max { Ok(()) } else { Err(Excess::Steps) }
    }

    /// Spends the steps for a copy or a comparison of this size.
    #[inline]
    pub fn spend_on_bytes(&mut self, bytes: usize) -> Result<(), Excess> {
        self.spend(bytes / ELEMENT_BYTES)
    }

    /// Lets other fibers run from time to time, so that a long command does not delay consensus.
    #[inline]
    fn pause_if_due(&mut self, steps: usize) {
        self.steps_since_yield = self.steps_since_yield.saturating_add(steps);
        if self.steps_since_yield >= STEPS_PER_YIELD {
            self.steps_since_yield = 0;
            yield_to_fibers();
        }
    }

    /// Refuses a further part of the reply, if the reply would become too large.
    #[inline]
    pub(super) fn check_output(&self, bytes: usize) -> Result<(), Excess> {
        if self.output_bytes + bytes <= self.output_bytes_max {
            Ok(())
        } else {
            Err(Excess::Output)
        }
    }

    /// As [`Self::check_output`], and counts the part.
    pub fn count_output(&mut self, bytes: usize) -> Result<(), Excess> {
        self.check_output(bytes)?;
        self.output_bytes += bytes;
        Ok(())
    }
}
