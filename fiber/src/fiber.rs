//! One fiber: its identity, its waits, and the memory it runs on.
//!
//! Access rules:
//! 1. `state` decides which thread may run the fiber next; see `state.rs`.
//! 2. A fiber is running, in one run queue, or parked. A worker has *exclusive access* from popping
//!    it until it has queued or parked it. The thread that wakes a parked fiber has it until it has
//!    queued it. [`Runnable`] represents this right, which covers the fiber's memory and timer. The
//!    two sides of a switch, which never run together, share [`SwitchData`].
//! 3. The worker that runs the fiber writes `home`, so it is stable while the fiber is parked.
//! 4. `limits`, `locals` and the innermost of `regions` belong to the fiber itself.
//! 5. `scheduler` is valid until the fiber has ended.

use crate::ambient::Ambient;
use crate::backtrace::UnwindInfo;
use crate::clock::Moment;
use crate::completion::Completion;
use crate::coroutine::{Coroutine, Yielder};
use crate::dedicated::Dedicated;
use crate::interrupt::Limits;
use crate::local::Locals;
use crate::lock::Lock;
use crate::metrics::HookCounts;
use crate::name::Name;
use crate::reference::FiberRef;
use crate::region::Regions;
use crate::registry::Slot;
use crate::retries::{self, Retries};
use crate::scheduler::Shared;
use crate::stack::FiberStack;
use crate::state::{Causes, State, WakeResult};
use crate::task::Task;
use crate::thread_state::ThreadState;
use crate::timer::TimerId;
use crate::tls::{self, TlsBlock};
use crate::worker::{Tenure, WorkerThread};
use crate::{arch, context, heap};
use core::any::Any;
use core::cell::{Cell, OnceCell, UnsafeCell};
use core::ffi::{c_int, c_void};
use core::fmt;
use core::marker::PhantomData;
use core::mem::{ManuallyDrop, MaybeUninit, offset_of};
use core::panic::AssertUnwindSafe;
use core::ptr::NonNull;
use core::sync::atomic::{
    AtomicBool, AtomicI32, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering,
};
use std::panic::catch_unwind;
use std::sync::Arc;
use std::thread::Thread;
use std::time::Instant;

/// What kind of thread-locals a fiber has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Tls {
    /// Its own: the fiber is a thread to every crate. Falls back to `Shared` where the mechanism is
    /// missing (see [`crate::private_tls_support`]).
    #[default]
    Private,
    /// Its worker's: cheaper to switch, and pinned to that worker. The fiber must not borrow or
    /// rely on a thread-local across a suspension, nor use `std::thread::park` or std's channels.
    Shared,
}

/// Why a wait ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wake {
    /// The awaited event has happened.
    Ready,
    /// The deadline has passed.
    TimedOut,
    /// The awaited object is gone, such as a closed descriptor.
    Closed,
    /// The fiber has been cancelled. Only in [`Wait::block_interruptible`].
    Cancelled,
    /// An enclosing [`crate::with_deadline`] has expired. Only in [`Wait::block_interruptible`].
    Expired,
}

macro_rules! wait_kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        /// What a fiber waits for, as dumps and profiles show it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub enum WaitKind {
            $($(#[$doc])* $kind,)*
        }

        impl WaitKind {
            pub(crate) const ALL: &[Self] = &[$(Self::$kind),*];
            /// For gdb and profiles, indexed by discriminant.
            pub(crate) const NAMES: &[&str] = &[$($name),*];
            /// The same names, with a space after each.
            pub(crate) const NAME_LIST: &str = concat!($($name, " "),*);
        }
    };
}

wait_kinds! {
    /// Nothing: it runs or is about to.
    None = "runs",
    /// Time to pass.
    Sleep = "sleeps",
    /// `unpark`.
    Park = "parked",
    /// Another fiber to end.
    Join = "join",
    /// A descriptor (the detail) to become readable.
    Readable = "read",
    /// A descriptor (the detail) to become writable.
    Writable = "write",
    /// One of several descriptors (the detail says how many).
    Poll = "poll",
    /// A futex word (the detail is its address).
    Futex = "futex",
    /// A call on the blocking pool.
    Blocking = "blocking-pool",
    /// A lock of `sync`. From here to `Receive`, the detail is the object's address.
    Lock = "lock",
    /// A condition variable to be notified.
    Condvar = "condvar",
    /// Permits of a semaphore.
    Semaphore = "semaphore",
    /// The other parties of a barrier.
    Barrier = "barrier",
    /// The tasks of a wait group to end.
    WaitGroup = "wait-group",
    /// An initialisation that another caller runs.
    Once = "once",
    /// Free space in a channel.
    Send = "send",
    /// A value from a channel.
    Receive = "receive",
    /// One of several channel operations (the detail says how many).
    Select = "select",
}

/// What the worker must do with a fiber that suspends.
#[derive(Clone, Copy, Default)]
#[repr(u8)]
pub(crate) enum Suspend {
    /// Queue it behind the ready fibers.
    Yield,
    /// Park it until its wait ends.
    Wait { deadline: Option<Instant> },
    /// Poll, then queue it: its budget is spent.
    Preempt,
    /// Pass it to its dedicated thread.
    Dedicate,
    /// Queue it at another worker of its scheduler.
    Move { worker: usize },
    /// Retire it: its stack is free.
    #[default]
    End,
}

/// What a fiber runs on. Empty before it starts and after it has ended.
#[derive(Default)]
pub(crate) struct FiberMemory {
    pub(crate) stack: Option<FiberStack>,
    pub(crate) tls: Option<TlsBlock>,
    pub(crate) coroutine: Option<Coroutine>,
}

/// Data that a fiber and its worker exchange in a switch. The side that leaves writes it.
#[derive(Default)]
pub(crate) struct SwitchData {
    /// The worker's thread that runs the fiber. It may dangle between two turns.
    pub(crate) thread: Cell<*const WorkerThread>,
    /// That thread's. Any other thread adopts the fiber before it runs it.
    pub(crate) tenure: Cell<Tenure>,
    /// Set by the fiber when it starts.
    yielder: Cell<*const Yielder>,
    /// Why the fiber has switched away.
    pub(crate) suspend: Cell<Suspend>,
    /// Saved errno of a fiber with shared TLS.
    pub(crate) errno: Cell<c_int>,
}

/// Hot fields come first: with thousands of fibers, each cache line that a switch touches misses.
#[repr(C, align(64))]
pub(crate) struct Inner {
    // Used by a wake-up.
    pub(crate) state: State,
    /// See `reference.rs`.
    pub(crate) references: AtomicU32,
    pub(crate) tls: Tls,
    /// It stays on its home worker. Set by the fiber, read with exclusive access.
    pub(crate) pinned: Cell<bool>,
    /// See `worker/join.rs`. Used with exclusive access.
    pub(crate) is_promoted: Cell<bool>,
    pub(crate) wait_kind: AtomicU8,
    pub(crate) home: AtomicUsize,
    scheduler: NonNull<Shared>,
    pub(crate) wait_detail: AtomicU64,
    pub(crate) dedicated: Dedicated,
    /// The kernel's id of the thread that runs it, or ran it last.
    pub(crate) thread_id: AtomicI32,
    /// See [`crate::worker::Worker::bind_thread`]. Used with exclusive access.
    pub(crate) binds_thread: Cell<bool>,
    /// `ready_since` is set. Used with exclusive access.
    pub(crate) is_sampled: Cell<bool>,
    // Used by a switch.
    pub(crate) trace: UnwindInfo,
    pub(crate) memory: UnsafeCell<FiberMemory>,
    pub(crate) switch: SwitchData,
    pub(crate) thread_state: ThreadState,
    pub(crate) hooks: HookCounts,
    pub(crate) extension: Option<&'static (dyn Any + Send + Sync)>,
    pub(crate) limits: Cell<Limits>,
    /// The worker and the timer of the wait that the fiber is parked in.
    pub(crate) timer: UnsafeCell<Option<(usize, TimerId)>>,
    // Cold fields.
    /// See `placement.rs`. Invariant: `Some` implies `pinned`. Belongs to the fiber itself.
    pub(crate) placement: Cell<Option<usize>>,
    /// Its dedicated or borrowed thread, while it runs there.
    pub(crate) carrier: Cell<libc::pthread_t>,
    /// See `metrics/delay.rs`.
    pub(crate) ready_since: Cell<Moment>,
    pub(crate) id: u64,
    pub(crate) name: Option<Name>,
    pub(crate) stack_bytes: usize,
    pub(crate) slot: Slot,
    pub(crate) task: Task,
    pub(crate) completion: Completion,
    /// The guard page of its stack, for the overflow report; 0..0 before the start.
    pub(crate) guard_start: AtomicUsize,
    pub(crate) guard_end: AtomicUsize,
    /// The highest [`Limits::epoch`] so far. Belongs to the fiber itself.
    pub(crate) epochs: Cell<u32>,
    /// It has entered a shield while it was interrupted. Belongs to the fiber itself.
    pub(crate) is_cleaning_up: Cell<bool>,
    has_std_thread: AtomicBool,
    unpark_token: AtomicBool,
    /// The generation of the wait inside `park`, 0 when there is none.
    park_generation: AtomicU64,
    /// What `unpark` unparks too, while a fiber of [`crate::thread`] runs its code.
    std_thread: ManuallyDrop<Lock<Option<Thread>>>,
    /// The fiber takes it when it starts.
    ambient: ManuallyDrop<Cell<Option<Arc<dyn Ambient>>>>,
    pub(crate) locals: OnceCell<heap::Box<Locals>>,
    pub(crate) regions: Regions,
    /// Belongs to the fiber itself.
    pub(crate) retries: Retries,
    /// The run in which it called [`Current::begin_polling`]; 0 if it does not poll.
    pub(crate) polling_since_run: AtomicU64,
}

// SAFETY: the rules at the top of this file order all accesses to non-atomic fields. Their values
// are `Send` (the task, by the bounds of `spawn`), movable by design (stack, TLS block), or
// confined to one worker with all their users (the task of `spawn_local`).
unsafe impl Send for Inner {}
// SAFETY: as above.
unsafe impl Sync for Inner {}

pub(crate) struct NewFiber {
    pub(crate) id: u64,
    pub(crate) name: Option<Name>,
    pub(crate) stack_bytes: usize,
    pub(crate) tls: Tls,
    pub(crate) pinned: bool,
    pub(crate) home: usize,
    pub(crate) extension: Option<&'static (dyn Any + Send + Sync)>,
    pub(crate) slot: Slot,
    pub(crate) task: Task,
}

/// What all new fibers have in common. It owns nothing, so its bytes may be copied. One copy is
/// faster than the compiler's code for these fields, which passes their padding through the stack.
pub(crate) struct BlankFiber(Box<Inner>);

impl BlankFiber {
    pub(crate) fn new() -> Self {
        Self(Box::new(Inner {
            id: 0,
            name: None,
            stack_bytes: 0,
            tls: Tls::default(),
            pinned: Cell::new(false),
            placement: Cell::new(None),
            is_promoted: Cell::new(false),
            references: AtomicU32::new(2),
            scheduler: NonNull::dangling(),
            extension: None,
            slot: Slot::dangling(),
            state: State::new(),
            home: AtomicUsize::new(0),
            memory: UnsafeCell::default(),
            task: Task::new(|| ()),
            switch: SwitchData::default(),
            timer: UnsafeCell::new(None),
            completion: Completion::new(),
            guard_start: AtomicUsize::new(0),
            guard_end: AtomicUsize::new(0),
            dedicated: Dedicated::default(),
            thread_id: AtomicI32::new(0),
            binds_thread: Cell::new(false),
            is_sampled: Cell::new(false),
            ready_since: Cell::default(),
            thread_state: ThreadState::new(),
            carrier: Cell::new(0),
            trace: UnwindInfo::default(),
            hooks: HookCounts::default(),
            unpark_token: AtomicBool::new(false),
            park_generation: AtomicU64::new(0),
            std_thread: ManuallyDrop::new(Lock::new(None)),
            has_std_thread: AtomicBool::new(false),
            ambient: ManuallyDrop::new(Cell::new(None)),
            wait_kind: AtomicU8::new(WaitKind::None as u8),
            wait_detail: AtomicU64::new(0),
            limits: Cell::default(),
            locals: OnceCell::new(),
            regions: Regions::new(),
            epochs: Cell::new(0),
            is_cleaning_up: Cell::new(false),
            retries: Retries::default(),
            polling_since_run: AtomicU64::new(0),
        }))
    }
}

impl Inner {
    /// Creates a fiber with two references: the registry's and the spawner's.
    #[inline(always)]
    pub(crate) fn write(place: &mut MaybeUninit<Self>, scheduler: &Shared, new: NewFiber) {
        // SAFETY: see `BlankFiber`, which nothing changes.
        let fiber = unsafe {
            place.as_mut_ptr().copy_from_nonoverlapping(&*scheduler.blank_fiber.0, 1);
            place.assume_init_mut()
        };
        (fiber.id, fiber.stack_bytes, fiber.tls) = (new.id, new.stack_bytes, new.tls);
        (fiber.pinned, fiber.home) = (Cell::new(new.pinned), AtomicUsize::new(new.home));
        (fiber.scheduler, fiber.extension) = (NonNull::from(scheduler), new.extension);
        (fiber.slot, fiber.task) = (new.slot, new.task);
        core::mem::forget(core::mem::replace(&mut fiber.name, new.name));
        fiber.thread_state.inherit_float_state();
    }

    /// Passes on what few fibers have, before the new one is queued. `parent` is the caller.
    #[inline(always)]
    pub(crate) fn inherit(&self, parent: Option<&Self>, ambient: Option<Arc<dyn Ambient>>) {
        if let Some(parent) = parent.filter(|parent| parent.thread_state.signal_mask.is_own()) {
            self.thread_state.signal_mask.inherit(&parent.thread_state.signal_mask);
            self.thread_state.exchange_at_next_switch();
        }
        if ambient.is_some() {
            self.ambient.set(ambient);
        }
    }

    /// Prefetches the hot fields.
    #[inline(always)]
    pub(crate) fn prefetch(fiber: *const Inner) {
        (0..offset_of!(Inner, carrier).div_ceil(64))
            .for_each(|line| arch::prefetch(fiber.wrapping_byte_add(line * 64).cast()));
    }

    /// Prefetches the top of the stack and the thread-locals of the runtime, std and libc.
    ///
    /// # Safety
    /// The address is that of a fiber, which may have ended: its memory stays mapped.
    #[inline(always)]
    pub(crate) unsafe fn prefetch_memory(fiber: *const Inner) {
        const SAVED_SP: usize = offset_of!(Inner, trace.sp);
        const THREAD_POINTER: usize = offset_of!(Inner, memory) + offset_of!(FiberMemory, tls);
        // SAFETY: the words lie in the fiber. Volatile, because another worker may run or reuse it;
        // a stale value only wastes a prefetch.
        let word =
            |offset| unsafe { fiber.byte_add(offset).cast::<*const c_void>().read_volatile() };
        let (saved_sp, thread_pointer) = (word(SAVED_SP), word(THREAD_POINTER));
        // Null before its first turn.
        if !saved_sp.is_null() {
            (0..8).for_each(|line| {
                arch::prefetch(saved_sp.wrapping_byte_add(line * 64).wrapping_byte_sub(32))
            });
            arch::prefetch(word(offset_of!(Inner, memory) + offset_of!(FiberMemory, coroutine)));
        }
        if !thread_pointer.is_null() {
            (0..3).for_each(|line| arch::prefetch(thread_pointer.wrapping_byte_sub(line * 64)));
        }
    }

    /// Drops the result if the fiber has ended. Otherwise the fiber will drop it.
    pub(crate) fn detach(&self) {
        if self.completion.is_done() || self.completion.detach() {
            // SAFETY: the fiber ended before it was detached, so the result is the handle's.
            unsafe { self.task.drop_result() };
        }
    }

    pub(crate) fn cancel(&self) {
        self.after(self.state.cancel());
        self.regions.cancel();
    }

    /// Ends the current wait if a cancellation applies to it. Returns whether it did.
    pub(crate) fn end_cancelled_wait(&self) -> bool {
        let woken = self.state.cancel_current_wait();
        self.after(woken);
        woken != WakeResult::Stale
    }

    /// # Safety
    /// The fiber has not ended.
    #[inline(always)]
    pub(crate) unsafe fn scheduler(&self) -> &Shared {
        // SAFETY: a scheduler outlives its fibers: it stops only when there are none.
        unsafe { self.scheduler.as_ref() }
    }

    /// Whether it may change workers: not if pinned, nor once it uses its worker's thread-locals.
    ///
    /// # Safety
    /// The caller has exclusive access.
    pub(crate) unsafe fn may_move(&self) -> bool {
        // SAFETY: by the contract.
        !self.pinned.get()
            && (self.tls == Tls::Private || unsafe { (*self.memory.get()).stack.is_none() })
    }

    #[inline]
    pub(crate) fn wake(&self, generation: u64, reason: Wake) -> bool {
        let _handlers = crate::lock::NoHandlers::enter();
        let woken = self.state.wake(generation, reason);
        self.after(woken);
        woken != WakeResult::Stale
    }

    #[inline]
    fn after(&self, woken: WakeResult) {
        if woken == WakeResult::Schedule {
            // SAFETY: waking a parked fiber gives exclusive access.
            Shared::make_runnable(unsafe { Runnable::new(self) });
        }
    }

    pub(crate) fn waits_for(&self) -> (WaitKind, u64) {
        if self.state.is_running() {
            return (WaitKind::None, 0);
        }
        let kind = WaitKind::ALL[usize::from(self.wait_kind.load(Ordering::Relaxed))];
        (kind, self.wait_detail.load(Ordering::Relaxed))
    }

    pub(crate) fn unpark(&self) {
        self.unpark_token.store(true, Ordering::SeqCst);
        let generation = self.park_generation.swap(0, Ordering::SeqCst);
        if generation != 0 {
            self.wake(generation, Wake::Ready);
        }
        if self.has_std_thread.load(Ordering::SeqCst) {
            let thread = self.std_thread.lock().clone();
            thread.inspect(Thread::unpark);
        }
    }

    /// Returns "fiber 7 'name'", as messages write it.
    pub(crate) fn description(&self) -> String {
        let name = self.name.as_ref().map(|name| format!(" '{}'", name.to_text()));
        format!("fiber {}{}", self.id, name.unwrap_or_default())
    }

    /// Returns the id by which pthread locks know a fiber with private thread-locals. It is right
    /// only if the fiber has stayed suspended.
    pub(crate) fn pseudo_thread_id(&self) -> Option<i32> {
        // SAFETY: one word, which is empty or the address of a block.
        unsafe { (&raw const (*self.memory.get()).tls).read_volatile() }?.thread_id()
    }

    /// Switches to the worker. Returns at the fiber's next turn, perhaps on another worker. Inlined
    /// up to the API, because the processor mispredicts each return that follows a switch.
    ///
    /// # Safety
    /// Called by the fiber itself.
    #[inline(always)]
    pub(crate) unsafe fn suspend(&self, how: Suspend) {
        debug_assert!(!crate::lock::is_held(), "a fiber suspends under a lock of the runtime");
        self.switch.suspend.set(how);
        self.trace.suspends();
        // SAFETY: the yielder lies on the stack that runs.
        unsafe { &*self.switch.yielder.get() }.suspend(NonNull::from(self));
    }

    /// Gives a new fiber its stack, TLS block and coroutine.
    ///
    /// # Safety
    /// The caller has exclusive access.
    pub(crate) unsafe fn set_memory(&self, memory: FiberMemory) {
        if let Some(stack) = &memory.stack {
            let guard = stack.guard_range();
            self.guard_start.store(guard.start, Ordering::Relaxed);
            self.guard_end.store(guard.end, Ordering::Relaxed);
            self.trace.prepared(stack.top());
        }
        // SAFETY: by the contract.
        unsafe { *self.memory.get() = memory };
    }

    /// Runs this fiber, then each new fiber that reuses its stack. Returns the last of them.
    ///
    /// # Safety
    /// The caller is the root of this fiber's coroutine, and returns to the worker immediately.
    #[inline(always)]
    pub(crate) unsafe fn main(&self, yielder: &Yielder) -> &Self {
        let mut fiber = self;
        fiber.begin_thread();
        loop {
            fiber.switch.yielder.set(yielder);
            fiber.live();
            // SAFETY: this is the fiber, and it has ended.
            let Some(next) = (unsafe { WorkerThread::reuse_stack(fiber) }) else { break };
            fiber = next;
        }
        fiber.switch.suspend.set(Suspend::End);
        fiber
    }

    /// Initialises private thread-locals. Runs first on the fiber's stack.
    #[inline]
    pub(crate) fn begin_thread(&self) {
        if self.tls == Tls::Private {
            context::set_current(self);
            tls::start_thread();
        }
    }

    /// Runs the task, then the destructors of all locals. Called once, by the fiber.
    #[inline(always)]
    fn live(&self) {
        if self.dedicated.is_inherited.get() {
            // SAFETY: this is the fiber, and its spawner has assigned a thread to it.
            unsafe { self.suspend(Suspend::Dedicate) };
        }
        if let (Some(name), Tls::Private) = (&self.name, self.tls) {
            name.publish_to_std();
        }
        // The task catches its function's panics. Only the drop of an unwanted result can unwind.
        // SAFETY: this is the fiber, and it starts once.
        let task = || unsafe { Task::run(self) };
        let run = || or_abort("a fiber's result panicked while it was dropped", task);
        match self.ambient.take() {
            None => run(),
            Some(ambient) => surround(ambient, &mut { run }),
        }
        if context::is_forked_child() {
            // The child's only thread ends, and it has no worker to return to.
            std::process::exit(0);
        }
        // A destructor may unmap the signal stack and leave it installed.
        self.thread_state.signal_stack.disable();
        if let Some(locals) = self.locals.get() {
            or_abort("a fiber-local panicked while it was dropped", || locals.drop_all());
        }
        if self.tls == Tls::Private {
            tls::finish_thread();
        }
        if self.dedicated.is_active.get() || self.dedicated.loan.is_open.get() {
            // SAFETY: this is the fiber. Its thread returns it to a worker.
            unsafe { crate::loan::end(self) };
        }
    }
}

#[cold]
fn surround(ambient: Arc<dyn Ambient>, task: &mut dyn FnMut()) {
    or_abort("the span around a fiber panicked", move || ambient.surround(task));
}

/// Aborts on a panic, which must not unwind past the root of a fiber's stack.
fn or_abort(what: &str, f: impl FnOnce()) {
    if catch_unwind(AssertUnwindSafe(f)).is_err() {
        eprintln!("squall: {what}, aborting");
        std::process::abort();
    }
}

/// The exclusive right to run or queue a fiber. The registry keeps the fiber alive meanwhile.
pub(crate) struct Runnable(NonNull<Inner>);

// SAFETY: `Inner` is `Sync`, and any transfer that orders memory may pass the right on.
unsafe impl Send for Runnable {}

impl core::ops::Deref for Runnable {
    type Target = Inner;
    #[inline(always)]
    fn deref(&self) -> &Inner {
        // SAFETY: see the type.
        unsafe { self.0.as_ref() }
    }
}

impl Runnable {
    /// # Safety
    /// The fiber is registered, and the caller has exclusive access (rule 2).
    #[inline(always)]
    pub(crate) unsafe fn new(fiber: &Inner) -> Self {
        Self(NonNull::from(fiber))
    }

    /// # Safety
    /// `raw` came from [`Ready::into_raw`], once.
    #[inline(always)]
    pub(crate) unsafe fn from_raw(raw: *mut Inner) -> Self {
        // SAFETY: it was made from a non-null pointer.
        Self(unsafe { NonNull::new_unchecked(raw) })
    }

    #[inline(always)]
    pub(crate) fn into_raw(self) -> *mut Inner {
        self.0.as_ptr()
    }

    #[inline(always)]
    pub(crate) fn as_ptr(&self) -> *const Inner {
        self.0.as_ptr()
    }

    pub(crate) fn waker_of_current_wait(&self) -> Waker {
        // SAFETY: the registry's reference keeps it alive.
        let fiber = unsafe { FiberRef::from_borrowed(self.as_ptr()) };
        Waker { fiber, generation: self.state.generation() }
    }

    /// Gives up exclusive access after [`Suspend::Wait`]. Returns it if the wait has already ended.
    pub(crate) fn park(self) -> Option<Self> {
        (!self.state.park()).then_some(self)
    }
}

impl FiberRef {
    /// Called by the worker that has retired the fiber.
    #[inline]
    pub(crate) fn end(self, shared: &Shared) {
        // SAFETY: if it was detached before it ended, only this worker can reach the result.
        if self.completion.set() && unsafe { self.task.has_result() } {
            self.drop_result_in_a_fiber(shared);
        }
    }

    /// For a fiber detached after its own last check. A destructor may wait; the worker must not.
    #[cold]
    fn drop_result_in_a_fiber(self, shared: &Shared) {
        // On the same worker: the result of a local fiber may not leave it.
        let worker = self.home.load(Ordering::Relaxed);
        let is_local = self.dedicated.is_forbidden.get();
        shared.run_in_a_fiber(worker, move || {
            context::with_current(|current| current.filter(|_| is_local).map(Current::pin_here));
            // SAFETY: no other code uses the task any more.
            unsafe { self.task.drop_result() }
        });
    }
}

/// Aborts the process with this message if a panic drops it.
pub(crate) struct AbortOnUnwind(pub(crate) &'static str);

impl Drop for AbortOnUnwind {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("squall: {}, aborting", self.0);
            std::process::abort();
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // A stack with live frames leaks with all they own: nothing can unwind it from here.
        if let Some(locals) = self.locals.get() {
            // Left by an unfinished fiber, or created by a thread-local's destructor.
            locals.leak();
        }
    }
}

/// A handle to a fiber. It is cheap to clone and does not delay the fiber's end.
#[derive(Clone)]
pub struct Fiber(pub(crate) FiberRef);

impl Fiber {
    /// Returns an id that the process never reuses.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Returns the name given to [`crate::Builder::name`].
    pub fn name(&self) -> Option<&str> {
        self.0.name.as_deref()
    }

    /// Ends the fiber's current or next [`crate::park`], and `std::thread::park` too if
    /// [`crate::thread`] has spawned it. Calls do not accumulate.
    ///
    /// # Blocking
    /// Never.
    pub fn unpark(&self) {
        self.0.unpark();
    }

    /// Cancels the fiber permanently. Its current wait and all later ones fail (hooked calls with
    /// `ECANCELED`) or return early (sleeps, [`crate::park`]). This excludes [`crate::shield`] and
    /// waits that cannot fail: std and parking_lot locks, joins, disk calls.
    ///
    /// It reaches the members of the fiber's [groups](crate::group()), but no other fiber.
    ///
    /// # Blocking
    /// Never.
    pub fn cancel(&self) {
        self.0.cancel();
    }
}

impl Fiber {
    /// Makes [`Fiber::unpark`] unpark the thread too, until the result is dropped. Not inlined: a
    /// simulation preempts code in a program's frames.
    #[inline(never)]
    pub(crate) fn also_unpark(self, thread: Thread) -> impl Sized {
        struct Unparking(Fiber);
        impl Drop for Unparking {
            #[inline(never)]
            fn drop(&mut self) {
                let thread = self.0.0.std_thread.lock().take();
                drop(thread);
            }
        }
        *self.0.std_thread.lock() = Some(thread.clone());
        self.0.has_std_thread.store(true, Ordering::SeqCst);
        // An earlier `unpark` has not seen the flag.
        if self.0.unpark_token.load(Ordering::SeqCst) {
            thread.unpark();
        }
        Unparking(self)
    }
}

impl_debug!(Fiber, |this| id: this.id(), name: this.name());

/// The running fiber, as hooks and synchronisation primitives see it.
#[derive(Clone, Copy)]
pub struct Current<'a> {
    inner: &'a FiberRef,
    /// Valid only inside the fiber that it names.
    _not_send: PhantomData<*const ()>,
}

impl_debug!(Current<'_>, |this| id: this.inner.id);

impl<'a> Current<'a> {
    pub(crate) fn new(inner: &'a FiberRef) -> Self {
        Self { inner, _not_send: PhantomData }
    }

    pub(crate) fn inner(self) -> &'a Inner {
        self.inner
    }

    /// Pins the fiber to its current worker and returns that worker's index. From now on it never
    /// runs in parallel with another fiber that has done so there.
    pub(crate) fn pin_here(self) -> usize {
        crate::loan::give_back(self);
        let worker = self.hold_worker().map(|hold| hold.keep().worker());
        let worker = worker.expect("a fiber with a dedicated thread has no worker to share");
        self.inner.dedicated.is_forbidden.set(true);
        self.inner.pinned.set(true);
        worker.index
    }

    /// Keeps the fiber on its present worker, and that on its present thread, for state that the
    /// kernel ties to the thread.
    #[doc(hidden)]
    pub fn stay_on_worker(self) {
        crate::loan::give_back(self);
        if let Some(worker) = self.hold_worker() {
            // SAFETY: the fiber holds the worker.
            unsafe { worker.bind_thread(self.inner) };
        }
        self.inner.pinned.set(true);
    }

    /// Counts a call that the hooks serve.
    #[inline(always)]
    pub fn count_hook_hit(self) {
        self.inner.hooks.hit();
    }

    /// Counts a hooked call that goes to libc because the fiber cannot suspend.
    pub fn count_hook_bypass(self) {
        crate::metrics::count_hook_bypass();
    }

    /// Returns a handle that other threads may keep.
    pub fn handle(self) -> Fiber {
        Fiber(self.inner.clone())
    }

    /// Returns [`Fiber::id`].
    pub fn id(self) -> u64 {
        self.inner.id
    }

    /// Whether its thread-locals are its own.
    pub fn has_private_tls(self) -> bool {
        self.inner.tls == Tls::Private
    }

    /// Whether it may suspend. It may not in a signal handler, nor while it panics with shared TLS:
    /// the worker's next fiber would appear to panic too.
    #[inline]
    pub fn may_suspend(self) -> bool {
        (self.has_private_tls() || !std::thread::panicking()) && !self.is_in_signal_handler()
    }

    /// Returns its own or inherited [`crate::Builder::extension`], else the scheduler's. The hooks
    /// find their operating system through it.
    #[inline]
    pub fn extension(self) -> Option<&'static (dyn Any + Send + Sync)> {
        self.inner.extension
    }

    /// Begins a wait. Register its wakers, check the condition again, then call [`Wait::block`].
    /// Dumps show `kind` and `detail`.
    #[inline]
    pub fn begin_wait(self, kind: WaitKind, detail: u64) -> Wait<'a> {
        let inner = self.inner;
        inner.wait_kind.store(kind as u8, Ordering::Relaxed);
        inner.wait_detail.store(detail, Ordering::Relaxed);
        Wait { current: self, generation: inner.state.begin(), is_interruptible: false }
    }

    /// Like [`Current::begin_wait`], but makes [`Wait::block_interruptible`] cheaper.
    #[inline]
    pub fn begin_interruptible_wait(self, kind: WaitKind, detail: u64) -> Wait<'a> {
        let inner = self.inner;
        inner.wait_kind.store(kind as u8, Ordering::Relaxed);
        inner.wait_detail.store(detail, Ordering::Relaxed);
        Wait {
            current: self,
            generation: inner.state.begin_interruptible(inner.limits.get().causes),
            is_interruptible: true,
        }
    }

    /// Goes to the end of the run queue.
    ///
    /// # Blocking
    /// Suspends the fiber.
    #[inline]
    pub fn yield_now(self) {
        // SAFETY: `Current` exists only inside the fiber that it names.
        unsafe { self.inner.suspend(Suspend::Yield) };
    }

    pub(crate) fn park(self, deadline: Option<Instant>) {
        let inner = self.inner;
        if inner.unpark_token.swap(false, Ordering::SeqCst) {
            return;
        }
        let wait = self.begin_wait(WaitKind::Park, 0);
        inner.park_generation.store(wait.generation, Ordering::SeqCst);
        // An `unpark` since the first check has left its token but found no generation.
        if inner.unpark_token.load(Ordering::SeqCst) {
            wait.abandon();
        } else {
            wait.block_interruptible(deadline);
        }
        // An `unpark` that still reads the old generation has no effect.
        inner.park_generation.store(0, Ordering::Relaxed);
        // A swap, not a store: it must acquire what the unparker wrote.
        inner.unpark_token.swap(false, Ordering::SeqCst);
    }
}

/// A wait that has begun; ends by [`Wait::block`] or [`Wait::abandon`].
#[derive(Debug)]
#[must_use = "a wait that has begun must be blocked on or abandoned"]
pub struct Wait<'a> {
    current: Current<'a>,
    generation: u64,
    /// Cancellation was enabled when the wait began.
    is_interruptible: bool,
}

impl Wait<'_> {
    /// Returns a waker that ends this wait from any thread, and does nothing afterwards.
    #[inline]
    pub fn waker(&self) -> Waker {
        Waker { fiber: self.current.inner.clone(), generation: self.generation }
    }

    #[inline]
    pub(crate) fn uncounted_waker(&self) -> UncountedWaker {
        UncountedWaker { fiber: self.current.inner.as_ptr(), generation: self.generation }
    }

    /// Waits for a waker or `deadline`. Nothing interrupts it: for callers that cannot fail.
    ///
    /// # Blocking
    /// Suspends the fiber.
    #[inline]
    pub fn block(self, deadline: Option<Instant>) -> Wake {
        self.suspend(deadline)
    }

    /// Like [`Wait::block`], but also returns [`Wake::Cancelled`] if the fiber is or gets
    /// cancelled, and [`Wake::Expired`] after a [`crate::with_deadline`]. A [`crate::shield`] hides
    /// both. The caller then unregisters its wakers, as after [`Wake::TimedOut`].
    ///
    /// # Blocking
    /// Suspends the fiber even if already interrupted, so a retry loop cannot starve other fibers.
    #[inline(always)]
    pub fn block_interruptible(self, deadline: Option<Instant>) -> Wake {
        let limits = self.current.inner.limits.get();
        let state = &self.current.inner.state;
        if self.is_interruptible {
            if state.is_cancel_pending(limits.causes) {
                let wake = state.end(self.generation, Wake::Cancelled);
                return self.end_without_wait(wake, deadline);
            }
        } else if limits.causes != Causes::NONE
            && let Some(wake) = state.enable_cancel(self.generation, limits.causes)
        {
            return self.end_without_wait(wake, deadline);
        }
        match limits.deadline {
            Some(end) if deadline.is_none_or(|deadline| end < deadline) => {
                self.block_until_expiry(end, deadline)
            }
            _ => self.suspend(deadline),
        }
    }

    /// Not inlined, to keep what is inlined small.
    #[inline(never)]
    fn block_until_expiry(self, end: Instant, deadline: Option<Instant>) -> Wake {
        if Instant::now() >= end {
            let wake = self.current.inner.state.end(self.generation, Wake::Expired);
            return self.end_without_wait(wake, deadline);
        }
        match self.suspend(Some(end)) {
            Wake::TimedOut => Wake::Expired,
            wake => wake,
        }
    }

    #[cold]
    fn end_without_wait(self, wake: Wake, deadline: Option<Instant>) -> Wake {
        if matches!(wake, Wake::Cancelled | Wake::Expired) {
            retries::give_way(self.current, wake, deadline);
        }
        wake
    }

    #[inline(always)]
    fn suspend(self, deadline: Option<Instant>) -> Wake {
        match deadline {
            Some(end) if self.current.extension().is_some() => self.suspend_on_program_clock(end),
            _ => self.suspend_on_driver_clock(deadline),
        }
    }

    #[cold]
    fn suspend_on_program_clock(self, deadline: Instant) -> Wake {
        let current = self.current;
        // SAFETY: the fiber runs, so it has not ended.
        let Some(clocks) = unsafe { current.inner.scheduler() }.program_clocks() else {
            return self.suspend_on_driver_clock(Some(deadline));
        };
        let wake = self.suspend_on_driver_clock(Some(clocks.true_time(current, deadline)));
        if wake == Wake::TimedOut {
            clocks.hold_if_paused(current);
        }
        wake
    }

    #[inline(always)]
    fn suspend_on_driver_clock(self, deadline: Option<Instant>) -> Wake {
        let inner = self.current.inner;
        // A fiber that leaves a borrowed thread is resumed before its wait has ended.
        loop {
            if let Some(wake) = inner.state.outcome() {
                return wake;
            }
            // SAFETY: `Current` exists only inside the fiber that it names.
            unsafe { inner.suspend(Suspend::Wait { deadline }) };
        }
    }

    /// Ends the wait without suspending. Returns whether a waker had fired.
    pub fn abandon(self) -> bool {
        self.current.inner.state.abandon(self.generation)
    }
}

/// Ends one wait of one fiber.
#[derive(Clone)]
pub struct Waker {
    fiber: FiberRef,
    generation: u64,
}

impl fmt::Debug for Waker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waker")
            .field("fiber", &self.fiber.id)
            .field("generation", &self.generation)
            .finish()
    }
}

impl Waker {
    pub(crate) fn fiber(&self) -> &Inner {
        &self.fiber
    }

    pub(crate) fn fiber_id(&self) -> u64 {
        self.fiber.id
    }

    /// Ends the wait; returns false if it was over. [`Wake::TimedOut`] is reserved for timers,
    /// [`Wake::Cancelled`] and [`Wake::Expired`] for the runtime.
    ///
    /// # Blocking
    /// Never.
    #[inline]
    pub fn wake(&self, reason: Wake) -> bool {
        self.fiber.wake(self.generation, reason)
    }

    /// Whether it is the same wait of the same fiber.
    pub fn is_same(&self, other: &Waker) -> bool {
        self.fiber.is_same(&other.fiber) && self.generation == other.generation
    }

    /// Whether it ends a wait of this fiber.
    pub fn is_of(&self, current: Current<'_>) -> bool {
        self.fiber.is_same(current.inner)
    }
}

/// A [`Waker`] without a reference count, which saves its atomic operations.
pub(crate) struct UncountedWaker {
    fiber: *const Inner,
    generation: u64,
}

// SAFETY: a fiber may be woken from any thread.
unsafe impl Send for UncountedWaker {}

impl UncountedWaker {
    /// # Safety
    /// The fiber does not end before this call has ended its wait, or has returned false.
    #[inline]
    pub(crate) unsafe fn wake(self, reason: Wake) -> bool {
        // SAFETY: the fiber lives until its state changes, which is this call's last access.
        let woken = unsafe { (*self.fiber).state.wake(self.generation, reason) };
        if woken == WakeResult::Schedule {
            // SAFETY: waking a parked fiber gives exclusive access, so it is still alive.
            Shared::make_runnable(unsafe { Runnable::new(&*self.fiber) });
        }
        woken != WakeResult::Stale
    }
}
