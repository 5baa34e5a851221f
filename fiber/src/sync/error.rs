//! Errors of waits and channel operations.

use crate::fiber::Wake;
use crate::interrupt::Interrupt;
use core::fmt;
use std::io;

/// Why a wait with a timeout has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    /// The call's own timeout has passed.
    #[error("timed out")]
    TimedOut,
    /// The fiber has been cancelled (see [`crate::JoinHandle::cancel`]).
    #[error("cancelled")]
    Cancelled,
    /// The deadline of an enclosing [`crate::with_deadline`] has passed.
    #[error("deadline exceeded")]
    DeadlineExceeded,
}

impl WaitError {
    /// For a wait that has ended without a grant.
    pub(super) fn of(wake: Wake) -> Self {
        match wake {
            Wake::Cancelled => WaitError::Cancelled,
            Wake::Expired => WaitError::DeadlineExceeded,
            Wake::TimedOut | Wake::Ready | Wake::Closed => WaitError::TimedOut,
        }
    }
}

impl From<Interrupt> for WaitError {
    fn from(interrupt: Interrupt) -> Self {
        match interrupt {
            Interrupt::Cancelled => WaitError::Cancelled,
            Interrupt::DeadlineExceeded => WaitError::DeadlineExceeded,
        }
    }
}

impl WaitError {
    /// For a wait that had no time limit of its own.
    pub(crate) fn into_interrupt(self) -> Interrupt {
        match self {
            WaitError::Cancelled => Interrupt::Cancelled,
            WaitError::DeadlineExceeded => Interrupt::DeadlineExceeded,
            WaitError::TimedOut => unreachable!("a wait without a time limit has timed out"),
        }
    }
}

impl fmt::Display for Interrupt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&WaitError::from(*self), f)
    }
}

impl std::error::Error for Interrupt {}

/// Gives the error of an interrupted hooked call: `ECANCELED` or `ETIMEDOUT`. Its kind is never
/// `Interrupted`, which std's loops would retry.
impl From<Interrupt> for io::Error {
    fn from(interrupt: Interrupt) -> Self {
        WaitError::from(interrupt).into()
    }
}

/// Gives `ECANCELED` or `ETIMEDOUT`.
impl From<WaitError> for io::Error {
    fn from(error: WaitError) -> Self {
        Self::from_raw_os_error(match error {
            WaitError::Cancelled => libc::ECANCELED,
            WaitError::TimedOut | WaitError::DeadlineExceeded => libc::ETIMEDOUT,
        })
    }
}

/// Why [`Receiver::recv`](super::Receiver::recv) returned no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecvError {
    /// All senders are gone, and every value has been received.
    #[error("the channel is empty and disconnected")]
    Disconnected,
    /// The fiber has been cancelled.
    #[error("cancelled")]
    Cancelled,
    /// The deadline of an enclosing [`crate::with_deadline`] has passed.
    #[error("deadline exceeded")]
    DeadlineExceeded,
}

/// Why [`Receiver::recv_timeout`](super::Receiver::recv_timeout) returned no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecvTimeoutError {
    /// The call's own timeout has passed.
    #[error("timed out")]
    TimedOut,
    /// All senders are gone, and every value has been received.
    #[error("the channel is empty and disconnected")]
    Disconnected,
    /// The fiber has been cancelled.
    #[error("cancelled")]
    Cancelled,
    /// The deadline of an enclosing [`crate::with_deadline`] has passed.
    #[error("deadline exceeded")]
    DeadlineExceeded,
}

/// Why [`Receiver::try_recv`](super::Receiver::try_recv) returned no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TryRecvError {
    /// There is no value now.
    #[error("the channel is empty")]
    Empty,
    /// All senders are gone, and every value has been received.
    #[error("the channel is empty and disconnected")]
    Disconnected,
}

impl From<WaitError> for RecvTimeoutError {
    fn from(error: WaitError) -> Self {
        match error {
            WaitError::TimedOut => Self::TimedOut,
            WaitError::Cancelled => Self::Cancelled,
            WaitError::DeadlineExceeded => Self::DeadlineExceeded,
        }
    }
}

impl From<Interrupt> for RecvError {
    fn from(interrupt: Interrupt) -> Self {
        match interrupt {
            Interrupt::Cancelled => Self::Cancelled,
            Interrupt::DeadlineExceeded => Self::DeadlineExceeded,
        }
    }
}

/// Gives the error of an [`Interrupt`], or one of the kind `BrokenPipe`.
impl From<RecvError> for io::Error {
    fn from(error: RecvError) -> Self {
        match error {
            RecvError::Disconnected => Self::new(io::ErrorKind::BrokenPipe, error),
            RecvError::Cancelled => Interrupt::Cancelled.into(),
            RecvError::DeadlineExceeded => Interrupt::DeadlineExceeded.into(),
        }
    }
}

/// Drops the value, and gives the error of an [`Interrupt`] or one of the kind `BrokenPipe`.
impl<T> From<SendError<T>> for io::Error {
    fn from(error: SendError<T>) -> Self {
        match error {
            SendError::Disconnected(_) => {
                Self::new(io::ErrorKind::BrokenPipe, SendError::Disconnected(()))
            }
            SendError::Cancelled(_) => Interrupt::Cancelled.into(),
            SendError::DeadlineExceeded(_) => Interrupt::DeadlineExceeded.into(),
        }
    }
}

impl RecvTimeoutError {
    /// For a wait that had no time limit of its own.
    pub(super) fn without_timeout(self) -> RecvError {
        match self {
            Self::Disconnected => RecvError::Disconnected,
            Self::Cancelled => RecvError::Cancelled,
            Self::DeadlineExceeded => RecvError::DeadlineExceeded,
            Self::TimedOut => unreachable!("a wait without a time limit has timed out"),
        }
    }
}

/// Errors that give back the value that was not sent. Its type need not be `Debug`.
macro_rules! send_errors {
    ($($(#[$doc:meta])* $name:ident
        { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)* })*) => { $(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub enum $name<T> {
            $($(#[$variant_doc])* $variant(T),)*
        }

        impl<T> $name<T> {
            /// Returns the value that was not sent.
            pub fn into_inner(self) -> T {
                match self {
                    $(Self::$variant(value) => value,)*
                }
            }
        }

        impl<T> fmt::Debug for $name<T> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$variant(_) => f.write_str(concat!(stringify!($variant), "(..)")),)*
                }
            }
        }

        impl<T> fmt::Display for $name<T> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$variant(_) => f.write_str($text),)*
                }
            }
        }

        impl<T> std::error::Error for $name<T> {}
    )* };
}

send_errors! {
    /// Why [`Sender::send`](super::Sender::send) did not send the value.
    SendError {
        /// All receivers are gone.
        Disconnected = "the channel is disconnected",
        /// The fiber has been cancelled.
        Cancelled = "cancelled",
        /// The deadline of an enclosing [`crate::with_deadline`] has passed.
        DeadlineExceeded = "deadline exceeded",
    }

    /// Why [`Sender::send_timeout`](super::Sender::send_timeout) did not send the value.
    SendTimeoutError {
        /// The call's own timeout has passed.
        TimedOut = "timed out",
        /// All receivers are gone.
        Disconnected = "the channel is disconnected",
        /// The fiber has been cancelled.
        Cancelled = "cancelled",
        /// The deadline of an enclosing [`crate::with_deadline`] has passed.
        DeadlineExceeded = "deadline exceeded",
    }

    /// Why [`Sender::try_send`](super::Sender::try_send) did not send the value.
    TrySendError {
        /// The send would have to wait.
        Full = "the channel is full",
        /// All receivers are gone.
        Disconnected = "the channel is disconnected",
    }
}

impl<T> SendTimeoutError<T> {
    pub(super) fn new(error: WaitError, value: T) -> Self {
        match error {
            WaitError::TimedOut => Self::TimedOut(value),
            WaitError::Cancelled => Self::Cancelled(value),
            WaitError::DeadlineExceeded => Self::DeadlineExceeded(value),
        }
    }

    /// For a wait that had no time limit of its own.
    pub(super) fn without_timeout(self) -> SendError<T> {
        match self {
            Self::Disconnected(value) => SendError::Disconnected(value),
            Self::Cancelled(value) => SendError::Cancelled(value),
            Self::DeadlineExceeded(value) => SendError::DeadlineExceeded(value),
            Self::TimedOut(_) => unreachable!("a wait without a time limit has timed out"),
        }
    }
}
