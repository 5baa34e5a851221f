//! One worker's mio `Poll`. The worker waits in `ReactorDriver`, and the descriptor table registers
//! through `Reactor`.

use crate::acceptor::Acceptor;
use crate::alarm::{Alarm, Unparker};
use crate::audit::Audit;
use crate::descriptor;
use crate::ring::Ring;
use core::any::Any;
use core::cell::{OnceCell, RefCell};
use core::sync::atomic::{AtomicBool, Ordering};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
use squall_fiber::{Driver, Unpark, with_driver};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

const EVENTS_PER_POLL: usize = 1024;
const WAKE_TOKEN: Token = Token(usize::MAX);
const RING_TOKEN: Token = Token(usize::MAX - 1);
/// `poll` may wait for urgent data, and it makes short reads inconclusive.
const INTEREST: Interest = Interest::READABLE.add(Interest::WRITABLE).add(Interest::PRIORITY);

/// The shared half: registrations.
#[derive(Debug)]
pub(crate) struct Reactor {
    registry: Registry,
    alive: AtomicBool,
    /// A descriptor has been registered.
    in_use: AtomicBool,
}

impl Reactor {
    /// The reactor of the worker that the calling fiber runs on.
    pub(crate) fn current() -> Option<Arc<Self>> {
        ReactorDriver::with_current(|driver| Arc::clone(&driver.reactor))
    }

    /// False once the worker has ended, which ends every registration.
    pub(crate) fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Acquire)
    }

    pub(crate) fn register(&self, fd: RawFd, generation: u32) -> io::Result<()> {
        self.in_use.store(true, Ordering::Relaxed);
        let token = token(fd, generation);
        match self.registry.register(&mut SourceFd(&fd), token, INTEREST) {
            // An unhooked close left the registration, because a duplicate exists. Replace it.
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => {
                self.registry.reregister(&mut SourceFd(&fd), token, INTEREST)
            }
            result => result,
        }
    }

    /// Returns whether the number's present file was registered. It is afterwards, if it can be.
    pub(crate) fn confirm(&self, fd: RawFd, generation: u32) -> bool {
        let result = self.registry.register(&mut SourceFd(&fd), token(fd, generation), INTEREST);
        result.is_err_and(|error| error.raw_os_error() == Some(libc::EEXIST))
    }

    pub(crate) fn deregister(&self, fd: RawFd) {
        if self.is_alive() {
            // Fails only if the descriptor is gone already, and its registration with it.
            let _ = self.registry.deregister(&mut SourceFd(&fd));
        }
    }
}

fn token(fd: RawFd, generation: u32) -> Token {
    Token(((generation as usize) << 32) | fd as usize)
}

/// The owned half: waits for events and fires the waiters of the descriptor table.
#[derive(Debug)]
pub(crate) struct ReactorDriver {
    poll: Poll,
    events: Events,
    waker: Arc<Unparker>,
    alarm: Alarm,
    reactor: Arc<Reactor>,
    /// Never borrowed across a fiber switch.
    ring: RefCell<Ring>,
    audit: RefCell<Audit>,
    /// Of the worker's present thread.
    acceptor: OnceCell<Option<Acceptor>>,
}

impl ReactorDriver {
    /// Calls `f` with the driver of the worker that the calling fiber runs on.
    pub(crate) fn with_current<R>(f: impl FnOnce(&Self) -> R) -> Option<R> {
        with_driver(|driver| driver.as_any().downcast_ref().map(f))?
    }

    pub(crate) fn audit(&self) -> &RefCell<Audit> {
        &self.audit
    }

    pub(crate) fn acceptor(&self) -> Option<&Acceptor> {
        self.acceptor.get_or_init(Acceptor::for_this_thread).as_ref()
    }

    pub(crate) fn reactor(&self) -> &Arc<Reactor> {
        &self.reactor
    }

    pub(crate) fn ring(&self) -> &RefCell<Ring> {
        &self.ring
    }

    /// Makes a poll return when the ring `fd` has a completion.
    pub(crate) fn watch_ring(&self, fd: RawFd) -> io::Result<()> {
        self.reactor.in_use.store(true, Ordering::Relaxed);
        self.reactor.registry.register(&mut SourceFd(&fd), RING_TOKEN, Interest::READABLE)
    }

    pub(crate) fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let (waker, alarm) = (Arc::new(Unparker::new()?), Alarm::new()?);
        for fd in [&waker.0, &alarm.fd] {
            poll.registry().register(
                &mut SourceFd(&fd.as_raw_fd()),
                WAKE_TOKEN,
                Interest::READABLE,
            )?;
        }
        let reactor = Arc::new(Reactor {
            registry: poll.registry().try_clone()?,
            alive: AtomicBool::new(true),
            in_use: AtomicBool::new(false),
        });
        let (events, ring) = (Events::with_capacity(EVENTS_PER_POLL), RefCell::default());
        let (audit, acceptor) = (RefCell::new(Audit::new()), OnceCell::new());
        Ok(Self { poll, events, waker, alarm, reactor, ring, audit, acceptor })
    }
}

impl Driver for ReactorDriver {
    fn poll(&mut self, timeout: Option<Duration>) {
        let timeout = self.audit.get_mut().before_poll(timeout);
        let ring = self.ring.get_mut();
        let timeout = match (ring.collect(), timeout) {
            (Some(least), Some(timeout)) => Some(least.min(timeout)),
            (least, timeout) => least.or(timeout),
        };
        if let Some(timeout) = timeout.filter(|timeout| !timeout.is_zero()) {
            self.alarm.fire_within(timeout);
        }
        let polled = self.poll.poll(&mut self.events, timeout.filter(Duration::is_zero));
        // Also after EINTR, which is how the kernel may signal a completion.
        ring.collect();
        match polled {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return,
            // The reactor owns the descriptor and the buffer, so this is a bug.
            Err(error) => panic!("polling for events failed: {error}"),
        }
        for event in &self.events {
            if matches!(event.token(), WAKE_TOKEN | RING_TOKEN) {
                continue;
            }
            let (fd, generation) =
                ((event.token().0 & 0xFFFF_FFFF) as RawFd, (event.token().0 >> 32) as u32);
            let Some(slot) = descriptor::slot(fd) else { continue };
            // Errors and hang-ups end waits too. The retried call reports them.
            let is_error = event.is_error();
            let is_end = event.is_read_closed()
                || event.is_write_closed()
                || event.is_priority()
                || is_error;
            let readable =
                event.is_readable() || event.is_read_closed() || event.is_priority() || is_error;
            let writable = event.is_writable() || event.is_write_closed() || is_error;
            slot.on_edge(generation, [readable, writable], is_end);
        }
    }

    fn unparker(&self) -> Arc<dyn Unpark> {
        Arc::<Unparker>::clone(&self.waker)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn has_events(&self) -> bool {
        self.reactor.in_use.load(Ordering::Relaxed)
    }

    fn close(&mut self) {
        self.reactor.alive.store(false, Ordering::Release);
        descriptor::leave_reactor(&self.reactor);
        *self.audit.get_mut() = Audit::new();
    }

    fn leave_thread(&mut self) {
        if let Some(acceptor) = self.acceptor.take().flatten() {
            acceptor.leave();
        }
    }
}
