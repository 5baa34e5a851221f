//! Fiber-local storage, which unlike `thread_local!` also works with [`crate::Tls::Shared`].
//!
//! Only the fiber accesses its values. It drops them when it ends, before its thread-locals.

use crate::context::with_current;
use core::any::Any;
use core::cell::{Cell, RefCell};
use core::sync::atomic::{AtomicUsize, Ordering};
use std::rc::Rc;

/// Destructors may create values. Those left after this many rounds leak, as with pthread keys.
const DROP_ROUNDS: usize = 4;

/// A static with one value per fiber or plain thread, created on first use and dropped at its end.
///
/// ```
/// use std::cell::Cell;
///
/// squall_fiber::fiber_local! {
///     static REQUEST: Cell<u64> = Cell::new(0);
/// }
///
/// let fiber = squall_fiber::Builder::new().tls(squall_fiber::Tls::Shared).spawn(|| {
///     REQUEST.set(7);
///     squall_fiber::yield_now();
///     REQUEST.get()
/// });
/// assert_eq!(fiber.join().unwrap(), 7);
/// assert_eq!(REQUEST.get(), 0);
/// ```
pub struct FiberLocal<T: 'static> {
    init: fn() -> T,
    /// Its index among a fiber's values, plus one; 0 before the first use.
    index: AtomicUsize,
}

/// Declares fiber-locals as `thread_local!` declares thread-locals.
///
/// ```
/// use std::cell::RefCell;
///
/// squall_fiber::fiber_local! {
///     /// What the fiber has done so far.
///     pub static TRACE: RefCell<Vec<&'static str>> = RefCell::new(Vec::new());
/// }
///
/// TRACE.with_borrow_mut(|trace| trace.push("begun"));
/// assert_eq!(TRACE.take(), ["begun"]);
/// ```
#[macro_export]
macro_rules! fiber_local {
    ($($(#[$attribute:meta])* $vis:vis static $name:ident: $type:ty = $init:expr);+ $(;)?) => {
        $(
            $(#[$attribute])*
            $vis static $name: $crate::FiberLocal<$type> = $crate::FiberLocal::new(|| $init);
        )+
    };
}

impl_debug!(<T> FiberLocal<T>);

impl<T: 'static> FiberLocal<T> {
    /// Creates a fiber-local whose values come from `init`.
    pub const fn new(init: fn() -> T) -> Self {
        Self { init, index: AtomicUsize::new(0) }
    }

    /// Calls `f` with the calling fiber's or thread's value. `f` may suspend the fiber.
    ///
    /// A destructor may use other fiber-locals. A value that was dropped is then created again.
    ///
    /// # Panics
    /// In a plain thread whose thread-locals have been destroyed.
    pub fn with<R>(&self, f: impl FnOnce(&T) -> R) -> R {
        f(&self.value())
    }

    fn index(&self) -> usize {
        static NEXT_INDEX: AtomicUsize = AtomicUsize::new(1);
        match self.index.load(Ordering::Relaxed) {
            0 => {
                let index = NEXT_INDEX.fetch_add(1, Ordering::Relaxed);
                // The index of a thread that loses the race stays unused.
                let set =
                    self.index.compare_exchange(0, index, Ordering::Relaxed, Ordering::Relaxed);
                set.err().unwrap_or(index) - 1
            }
            index => index - 1,
        }
    }

    fn value(&self) -> Rc<T> {
        let index = self.index();
        let value = with_locals(|locals| locals.get(index)).unwrap_or_else(|| {
            // Outside `with_locals`, because `init` may use fiber-locals.
            let value: Rc<dyn Any> = Rc::new((self.init)());
            with_locals(|locals| locals.put(index, Rc::clone(&value)));
            value
        });
        value.downcast().expect("a place belongs to one fiber-local, and so to one type")
    }
}

impl<T: 'static> FiberLocal<Cell<T>> {
    /// Sets the value.
    pub fn set(&self, value: T) {
        self.with(|cell| cell.set(value));
    }

    /// Returns a copy of the value.
    pub fn get(&self) -> T
    where
        T: Copy,
    {
        self.with(Cell::get)
    }

    /// Takes the value and leaves the default.
    pub fn take(&self) -> T
    where
        T: Default,
    {
        self.with(Cell::take)
    }

    /// Sets the value and returns the old one.
    pub fn replace(&self, value: T) -> T {
        self.with(|cell| cell.replace(value))
    }
}

impl<T: 'static> FiberLocal<RefCell<T>> {
    /// Calls `f` with the value.
    ///
    /// # Panics
    /// When it is mutably borrowed.
    pub fn with_borrow<R>(&self, f: impl FnOnce(&T) -> R) -> R {
        self.with(|cell| f(&cell.borrow()))
    }

    /// Calls `f` with the value, to change it.
    ///
    /// # Panics
    /// When it is borrowed.
    pub fn with_borrow_mut<R>(&self, f: impl FnOnce(&mut T) -> R) -> R {
        self.with(|cell| f(&mut cell.borrow_mut()))
    }

    /// Takes the value and leaves the default.
    ///
    /// # Panics
    /// When it is borrowed.
    pub fn take(&self) -> T
    where
        T: Default,
    {
        self.with(RefCell::take)
    }

    /// Sets the value and returns the old one.
    ///
    /// # Panics
    /// When it is borrowed.
    pub fn replace(&self, value: T) -> T {
        self.with(|cell| cell.replace(value))
    }
}

/// The values of one fiber or thread. `Rc` keeps each alive during [`FiberLocal::with`].
#[derive(Default)]
pub(crate) struct Locals(RefCell<Vec<Option<Rc<dyn Any>>>>);

impl Locals {
    fn get(&self, index: usize) -> Option<Rc<dyn Any>> {
        self.0.borrow().get(index).cloned().flatten()
    }

    fn put(&self, index: usize, value: Rc<dyn Any>) {
        let before = {
            let mut values = self.0.borrow_mut();
            if values.len() <= index {
                values.resize(index + 1, None);
            }
            values[index].replace(value)
        };
        // Only now, because its destructor may use other fiber-locals.
        drop(before);
    }

    /// Called by the fiber or thread that owns the values.
    pub(crate) fn drop_all(&self) {
        for _ in 0..DROP_ROUNDS {
            let values = self.0.take();
            if values.is_empty() {
                return;
            }
            drop(values);
        }
        self.leak();
    }

    /// Leaks the remaining values, which only their owner may drop.
    pub(crate) fn leak(&self) {
        core::mem::forget(self.0.take());
    }
}

struct OfThread(Locals);

impl Drop for OfThread {
    fn drop(&mut self) {
        self.0.drop_all();
    }
}

fn with_locals<R>(f: impl FnOnce(&Locals) -> R) -> R {
    thread_local! {
        static OF_THREAD: OfThread = const { OfThread(Locals(RefCell::new(Vec::new()))) };
    }
    with_current(|current| match current {
        Some(current) => {
            f(current.inner().locals.get_or_init(|| crate::heap::boxed(Locals::default())))
        }
        None => OF_THREAD.with(|locals| f(&locals.0)),
    })
}
