//! The results that can leave the fiber of [`main`](crate::main()) for the caller's thread.
//!
//! `Box<dyn Error>` is not `Send`, so an error leaves as a copy of its texts. The two
//! implementations would overlap without their marker types, which the compiler infers.

use core::fmt;
use std::error::Error;
use std::io;

/// What [`main`](crate::main()) and [`test`](crate::test()) can return: any `Send` type, or a
/// `Result` with the error type `Box<dyn Error>`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be sent from the fiber to its caller",
    note = "return a type that is `Send`, or a `Result<_, Box<dyn Error>>`"
)]
pub trait MainResult<Marker>: Sized {
    #[doc(hidden)]
    type Packed: Send;
    #[doc(hidden)]
    fn pack(self) -> Self::Packed;
    #[doc(hidden)]
    fn unpack(packed: Self::Packed) -> Self;
}

/// Any `FnOnce() -> T + Send`.
pub trait MainBody<T>: FnOnce() -> T + Send {}

impl<T, F: FnOnce() -> T + Send> MainBody<T> for F {}

#[derive(Debug)]
pub enum IsSend {}
#[derive(Debug)]
pub enum HasBoxedError {}

impl<T: Send> MainResult<IsSend> for T {
    type Packed = T;

    fn pack(self) -> T {
        self
    }

    fn unpack(packed: T) -> T {
        packed
    }
}

impl<T: Send> MainResult<HasBoxedError> for Result<T, Box<dyn Error>> {
    type Packed = Result<T, Box<dyn Error + Send>>;

    fn pack(self) -> Self::Packed {
        self.map_err(|error| match error.downcast::<io::Error>() {
            Ok(error) => error as Box<dyn Error + Send>,
            Err(error) => Box::new(Copied::of(&*error)),
        })
    }

    fn unpack(packed: Self::Packed) -> Self {
        packed.map_err(|error| error as Box<dyn Error>)
    }
}

/// The texts of an error and of its sources.
struct Copied {
    display: String,
    debug: String,
    source: Option<Box<Copied>>,
}

impl Copied {
    fn of(error: &dyn Error) -> Self {
        let source = error.source().map(|source| Box::new(Self::of(source)));
        Self { display: error.to_string(), debug: DebugForm(error).to_string(), source }
    }
}

/// What std prints for an error of `main`.
struct DebugForm<'a>(&'a dyn Error);

impl fmt::Display for DebugForm<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.0, f)
    }
}

impl fmt::Display for Copied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.display)
    }
}

impl fmt::Debug for Copied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.debug)
    }
}

impl Error for Copied {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source.as_deref().map(|source| source as _)
    }
}
