//! Runs several attempts in a group until one succeeds.

use super::GroupBuilder;
use crate::sync::Mutex;
use core::fmt;
use std::io;

/// Runs each attempt in a fiber. The first success cancels the others, and is returned when they
/// have ended. In all else it is a [`group`](super::group()).
///
/// ```
/// use std::time::Duration;
///
/// let delays = [Duration::MAX, Duration::from_millis(1)];
/// let attempts = delays.map(|delay| move || squall_fiber::try_sleep(delay).map(|()| delay));
/// assert_eq!(squall_fiber::first_ok(attempts), Ok(delays[1]));
/// ```
///
/// # Errors
/// All errors, if no attempt succeeds.
///
/// # Panics
/// If an attempt panics.
///
/// # Blocking
/// Suspends the fiber or blocks the thread until all attempts have ended.
pub fn first_ok<I, F, T, E>(attempts: I) -> Result<T, AllFailed<E>>
where
    I: IntoIterator<Item = F> + Send,
    F: FnOnce() -> Result<T, E> + Send,
    T: Send,
    E: Send,
{
    GroupBuilder::new().first_ok(attempts)
}

impl GroupBuilder {
    /// As [`first_ok`], with this builder's settings.
    ///
    /// # Errors
    /// As [`first_ok`].
    ///
    /// # Panics
    /// As [`first_ok`].
    ///
    /// # Blocking
    /// As [`first_ok`].
    pub fn first_ok<I, F, T, E>(self, attempts: I) -> Result<T, AllFailed<E>>
    where
        I: IntoIterator<Item = F> + Send,
        F: FnOnce() -> Result<T, E> + Send,
        T: Send,
        E: Send,
    {
        let errors = Mutex::new(Vec::new());
        let note = |error| errors.lock().push(error);
        // A group ends at its first error, so success and failure change places.
        let outcome = self.run(|group| {
            for attempt in attempts.into_iter().take_while(|_| !group.shared.roster.is_stopped()) {
                group.spawn(|| attempt().map_err(note).map_or(Ok(()), Err));
            }
            Ok(())
        });
        let errors = errors.into_inner();
        outcome.err().ok_or(AllFailed { errors })
    }
}

/// The error of [`first_ok`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllFailed<E> {
    errors: Vec<E>,
}

impl<E> AllFailed<E> {
    /// Returns the errors in the order of their arrival. There is one for each attempt.
    pub fn into_errors(self) -> Vec<E> {
        self.errors
    }
}

impl<E: fmt::Display> fmt::Display for AllFailed<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.errors[..] {
            [] => f.write_str("there was nothing to attempt"),
            [only] => only.fmt(f),
            [first, ..] => {
                write!(f, "all {} attempts failed, the first: {first}", self.errors.len())
            }
        }
    }
}

impl<E: fmt::Debug + fmt::Display> std::error::Error for AllFailed<E> {}

/// Has the kind of the first error.
impl From<AllFailed<io::Error>> for io::Error {
    fn from(all: AllFailed<io::Error>) -> Self {
        Self::new(all.errors.first().map_or(io::ErrorKind::InvalidInput, Self::kind), all)
    }
}
