//! Makes a subscriber of the `tracing` crate serve any number of fibers. `squall::tracing` exports
//! it.
//!
//! ```
//! use tracing_subscriber::util::SubscriberInitExt;
//!
//! squall_tracing::ForFibers::new(tracing_subscriber::fmt().finish()).init();
//!
//! let _request = tracing::info_span!("request", id = 7).entered();
//! // Prints "request{id=7}: ... in the child".
//! squall_fiber::spawn(|| tracing::info!("in the child")).join().unwrap();
//! ```

use core::any::TypeId;
use core::cell::Cell;
use squall_fiber::ambient::{self, Ambient};
use squall_fiber::with_pooled_thread_locals;
use std::sync::Arc;
use tracing_core::span::{Attributes, Current, Id, Record};
use tracing_core::{Dispatch, Event, Interest, LevelFilter, Metadata, Subscriber, dispatcher};

/// Wraps a complete subscriber, with all its layers. Make it the global default.
///
/// - tracing-subscriber's registry panics when more than 4,096 live threads have opened or closed a
///   span, and each fiber counts as one. So these two steps run with thread-locals from a small
///   pool. Layers and the `Debug` of a span's fields see those. Events use the fiber's own.
/// - A new fiber runs inside the current span of its spawner, and keeps that span open. Use
///   [`without_span`] for a fiber that outlives it.
#[derive(Debug)]
pub struct ForFibers<S>(S);

impl<S: Subscriber> ForFibers<S> {
    /// From now on, each spawn asks the default subscriber for the current span.
    pub fn new(subscriber: S) -> Self {
        ambient::set_source(ParentSpan::of_caller);
        Self(subscriber)
    }
}

impl<S: Subscriber> Subscriber for ForFibers<S> {
    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let (metadata, values) = (span.metadata(), span.values());
        // The stack of entered spans is one of the fiber's own thread-locals.
        let current = || self.0.current_span().id().cloned();
        let span = match if span.is_contextual() { current() } else { span.parent().cloned() } {
            Some(parent) => Attributes::child_of(parent, metadata, values),
            None => Attributes::new_root(metadata, values),
        };
        with_pooled_thread_locals(|| {
            // The filters of single layers leave their decisions in a thread-local.
            self.0.enabled(metadata);
            self.0.new_span(&span)
        })
    }

    fn try_close(&self, id: Id) -> bool {
        with_pooled_thread_locals(|| self.0.try_close(id))
    }

    /// Never answers "always": only `enabled` replaces the decisions that were made for a span.
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        let interest = self.0.register_callsite(metadata);
        if interest.is_never() { interest } else { Interest::sometimes() }
    }

    fn on_register_dispatch(&self, dispatch: &Dispatch) {
        self.0.on_register_dispatch(dispatch);
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.0.enabled(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        self.0.max_level_hint()
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.0.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.0.record_follows_from(span, follows);
    }

    fn event_enabled(&self, event: &Event<'_>) -> bool {
        self.0.event_enabled(event)
    }

    fn event(&self, event: &Event<'_>) {
        self.0.event(event);
    }

    fn enter(&self, span: &Id) {
        self.0.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.0.exit(span);
    }

    fn clone_span(&self, id: &Id) -> Id {
        self.0.clone_span(id)
    }

    fn current_span(&self) -> Current {
        self.0.current_span()
    }

    /// Layers such as OpenTelemetry's find themselves in this way.
    unsafe fn downcast_raw(&self, id: TypeId) -> Option<*const ()> {
        if id == TypeId::of::<Self>() {
            return Some(core::ptr::from_ref(self).cast());
        }
        // SAFETY: the inner subscriber has the same contract.
        unsafe { self.0.downcast_raw(id) }
    }
}

thread_local! {
    static IS_WITHOUT_SPAN: Cell<bool> = const { Cell::new(false) };
}

/// Calls `f`. The fibers that it spawns itself do not inherit the current span.
///
/// ```
/// let _request = tracing::info_span!("request").entered();
/// let cleaner = squall_tracing::without_span(|| squall_fiber::spawn(tracing::Span::current));
/// assert!(cleaner.join().unwrap().is_none());
/// ```
pub fn without_span<R>(f: impl FnOnce() -> R) -> R {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_WITHOUT_SPAN.set(self.0);
        }
    }
    let _restore = Restore(IS_WITHOUT_SPAN.replace(true));
    f()
}

/// Keeps a span open.
struct ParentSpan {
    dispatch: Dispatch,
    id: Id,
}

impl ParentSpan {
    fn of_caller() -> Option<Arc<dyn Ambient>> {
        let current = |dispatch: &Dispatch| {
            let id = dispatch.clone_span(dispatch.current_span().id()?);
            Some(Arc::new(Self { dispatch: dispatch.clone(), id }) as Arc<dyn Ambient>)
        };
        if IS_WITHOUT_SPAN.get() { None } else { dispatcher::get_default(current) }
    }
}

impl Ambient for ParentSpan {
    fn surround(&self, task: &mut dyn FnMut()) {
        // With shared thread-locals, the worker's other fibers would be in the span too.
        if squall_fiber::with_current(|it| it.is_some_and(|fiber| !fiber.has_private_tls())) {
            return task();
        }
        self.dispatch.enter(&self.id);
        task();
        self.dispatch.exit(&self.id);
    }
}

impl Drop for ParentSpan {
    fn drop(&mut self) {
        self.dispatch.try_close(self.id.clone());
    }
}
