//! Regions: the parts of a fiber's run that a token can cancel, without cancelling the fiber.
//!
//! Regions nest. Each has a token, which depends on that of the enclosing region unless a shield
//! lies between them. The fiber is *bound* to the innermost token only, and its region flag (see
//! `state.rs`) mirrors that token. The members of a group are bound to the token of its region.

use crate::context::with_current;
use crate::fiber::{Current, Fiber};
use crate::interrupt::{Interrupt, Limits, with_deadline_if_any};
use crate::lock::Lock;
use crate::state::Causes;
use crate::token::{CancellationToken, Link};
use core::cell::Cell;
use core::marker::PhantomData;
use core::mem::ManuallyDrop;
use std::time::Instant;

/// A fiber's part of this module. It is empty outside regions, so a fiber's end has nothing to
/// drop.
pub(crate) struct Regions {
    /// Belongs to the fiber itself.
    innermost: ManuallyDrop<Cell<Option<Box<Bound>>>>,
    /// The token of the outermost region that the fiber has opened outside a shield.
    outermost: ManuallyDrop<Lock<Option<CancellationToken>>>,
}

struct Bound {
    token: CancellationToken,
    _link: Option<Link>,
}

impl Regions {
    #[inline(always)]
    pub(crate) const fn new() -> Self {
        Self {
            innermost: ManuallyDrop::new(Cell::new(None)),
            outermost: ManuallyDrop::new(Lock::new(None)),
        }
    }

    /// Passes on the fiber's own cancellation, whose flag is set. A region that this call misses
    /// takes the lock later, and sees the flag.
    pub(crate) fn cancel(&self) {
        let outermost = self.outermost.lock().clone();
        if let Some(token) = outermost {
            token.cancel();
        }
    }

    fn token(&self) -> Option<CancellationToken> {
        self.with_token(|token| token.cloned())
    }

    fn with_token<T>(&self, f: impl FnOnce(Option<&CancellationToken>) -> T) -> T {
        let bound = self.innermost.take();
        let result = f(bound.as_ref().map(|bound| &bound.token));
        self.innermost.set(bound);
        result
    }
}

impl Current<'_> {
    /// Returns what interrupts the caller, if it is in a region. The hooks then refuse input that
    /// is ready, too: otherwise a peer that keeps sending could keep a group from ending.
    #[doc(hidden)]
    #[inline(always)]
    pub fn region_interruption(self) -> Option<Interrupt> {
        let inner = self.inner();
        let is_possible =
            inner.state.is_cancelled(Causes::REGION) || inner.limits.get().deadline.is_some();
        if is_possible { self.interruption_if_bound() } else { None }
    }

    #[cold]
    fn interruption_if_bound(self) -> Option<Interrupt> {
        self.inner().regions.with_token(|token| token.and_then(|_| self.interruption()))
    }
}

/// Binds the calling fiber to a token until it is dropped.
struct Binding {
    fiber: Fiber,
    outer: Option<CancellationToken>,
    outer_limits: Limits,
    _not_send: PhantomData<*const ()>,
}

impl Binding {
    fn new(fiber: Fiber, token: &CancellationToken) -> Self {
        let (outer, outer_limits) = (fiber.0.regions.token(), fiber.0.limits.get());
        let (causes, epoch) = (outer_limits.causes.with(Causes::REGION), fiber.0.next_epoch());
        let binding = Self { fiber, outer, outer_limits, _not_send: PhantomData };
        binding.bind(Some(token.clone()), Limits { causes, epoch, ..outer_limits });
        binding
    }

    /// Keeps the deadline: a region need not end inside the closure in which it began.
    fn bind(&self, token: Option<CancellationToken>, limits: Limits) {
        let fiber = &self.fiber.0;
        drop(fiber.regions.innermost.take());
        fiber.state.unmark_region();
        let bound = token.map(|token| Box::new(Bound { _link: token.link_fiber(fiber), token }));
        fiber.regions.innermost.set(bound);
        fiber.limits.set(Limits { deadline: fiber.limits.get().deadline, ..limits });
    }
}

impl Drop for Binding {
    fn drop(&mut self) {
        let outer = self.outer.take();
        self.bind(outer, self.outer_limits);
        if !self.fiber.0.state.is_cancelled(self.outer_limits.causes) {
            self.fiber.0.retries.forget();
        }
    }
}

/// A region of the caller, which lasts until this is dropped. In a plain thread it has a token but
/// interrupts nothing.
pub(crate) struct Region {
    token: CancellationToken,
    binding: Option<Binding>,
    _enclosing: Option<Link>,
    /// This region is the fiber's [`Regions::outermost`].
    is_outermost: bool,
}

impl Region {
    /// Opens a region that is cancelled with the caller, and with `parent`.
    pub(crate) fn open(parent: Option<&CancellationToken>) -> Self {
        let token = parent.map_or_else(CancellationToken::new, CancellationToken::child_token);
        let Some(fiber) = crate::current() else {
            return Self { token, binding: None, _enclosing: None, is_outermost: false };
        };
        let (causes, regions) = (fiber.0.limits.get().causes, &fiber.0.regions);
        let enclosing = regions.token().filter(|_| causes.includes(Causes::REGION));
        let enclosing = enclosing.and_then(|enclosing| enclosing.link_token(&token));
        let is_outermost = causes.includes(Causes::FIBER) && regions.outermost.lock().is_none();
        if is_outermost {
            *regions.outermost.lock() = Some(token.clone());
            if fiber.0.state.is_cancelled(Causes::FIBER) {
                token.cancel();
            }
        }
        let binding = Some(Binding::new(fiber, &token));
        Self { token, binding, _enclosing: enclosing, is_outermost }
    }

    /// Opens a region if the caller is in one.
    pub(crate) fn open_nested() -> Option<Self> {
        with_current(|current| current?.inner().regions.token()).map(|_| Self::open(None))
    }

    pub(crate) fn is_innermost(&self) -> bool {
        let is_own = |token: Option<&CancellationToken>| token.is_some_and(|it| it.is(&self.token));
        self.binding.as_ref().is_none_or(|binding| binding.fiber.0.regions.with_token(is_own))
    }

    /// Returns what the fibers that start in this region inherit.
    pub(crate) fn inheritance(&self) -> Inheritance {
        Inheritance { token: self.token.clone(), deadline: crate::deadline() }
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if let (true, Some(binding)) = (self.is_outermost, &self.binding) {
            binding.fiber.0.regions.outermost.lock().take();
        }
    }
}

/// The cancellation and the deadline that a region passes to other fibers.
#[derive(Clone)]
pub(crate) struct Inheritance {
    pub(crate) token: CancellationToken,
    pub(crate) deadline: Option<Instant>,
}

impl Inheritance {
    /// Calls `f` in a new fiber as a part of the region.
    pub(crate) fn apply<T>(&self, f: impl FnOnce() -> T) -> T {
        let _binding = crate::current().map(|fiber| Binding::new(fiber, &self.token));
        with_deadline_if_any(self.deadline, f)
    }
}
