//! Passes a library's ambient state, such as the current span, from a spawner to its new fiber.
//!
//! For `squall-tracing`; the interface is not stable. Without a source a spawn pays one load.

use std::sync::{Arc, OnceLock};

/// What a spawner leaves to a fiber.
pub trait Ambient: Send + Sync {
    /// Called by the fiber. Must call `task`, which does not unwind.
    fn surround(&self, task: &mut dyn FnMut());
}

/// Returns the caller's state, if it has any.
pub type Source = fn() -> Option<Arc<dyn Ambient>>;

static SOURCE: OnceLock<Source> = OnceLock::new();

/// Makes each later spawn call `source`. Only the first call has an effect.
pub fn set_source(source: Source) {
    SOURCE.get_or_init(|| source);
}

/// A builder's part.
#[derive(Clone, Default)]
pub(crate) enum Heritage {
    /// The state of the fiber or thread that spawns it.
    #[default]
    OfSpawner,
    Fixed(Option<Arc<dyn Ambient>>),
}

impl Heritage {
    /// May call the program's code.
    #[inline(always)]
    pub(crate) fn resolve(self) -> Option<Arc<dyn Ambient>> {
        #[cold]
        fn capture(source: Source) -> Option<Arc<dyn Ambient>> {
            let is_loop = crate::context::with_thread(|here| here.is_some()) && !crate::in_fiber();
            if is_loop { None } else { source() }
        }
        match self {
            Self::OfSpawner => SOURCE.get().and_then(|source| capture(*source)),
            Self::Fixed(ambient) => ambient,
        }
    }
}
