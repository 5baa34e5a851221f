//! Runs a case on a plain thread and in fibers, and compares its notes. Also has the cases' shared
//! fixtures: companions, connected pairs, C structs.

use crate::calls;
use squall_fiber::{Tls, with_current};
use squall_hook::Builder;
use squall_iomanager::IoManager;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

/// What a case has seen.
pub type Notes = Vec<String>;

/// A pause that is long enough for companions to start waiting.
pub fn pause() -> Duration {
    PAUSE * SLOWNESS.load(Ordering::Relaxed)
}

const PAUSE: Duration = Duration::from_millis(20);

/// How much longer the pauses are while some case is run again.
static SLOWNESS: AtomicU32 = AtomicU32::new(1);

/// Runs a case in every way. `waits` says whether it has to wait somewhere.
///
/// A difference fails the case, unless plain threads vary by themselves: in the note that differs,
/// or in their sleeps, by more than the case's pauses allow. Then the case runs again, slower.
pub fn differ(waits: bool, case: fn(&mut Notes)) {
    for slowness in [1, 4, 16] {
        SLOWNESS.fetch_add(slowness - 1, Ordering::Relaxed);
        let (result, has_overslept) =
            with_stall_detector(PAUSE * slowness / 2, || compare(waits, case));
        SLOWNESS.fetch_sub(slowness - 1, Ordering::Relaxed);
        let Err(difference) = result else { return };
        let is_excused = (has_overslept && !difference.has_foreign_error())
            || difference.varies_on_threads(case);
        assert!(is_excused && slowness < 16, "{difference:#?}");
        println!("again, slower, because threads vary too: {difference:?}");
    }
}

/// Also returns whether a plain thread slept longer than `limit` meanwhile, in place of 1 ms.
fn with_stall_detector<T>(limit: Duration, f: impl FnOnce() -> T) -> (T, bool) {
    let stop = StopOnDrop(Arc::default());
    let done = Arc::clone(&stop.0);
    let sleeper = thread::spawn(move || {
        let mut last = Instant::now();
        while last.elapsed() < limit && !done.load(Ordering::SeqCst) {
            last = Instant::now();
            thread::sleep(Duration::from_millis(1));
        }
        last.elapsed() >= limit
    });
    let result = f();
    drop(stop);
    (result, sleeper.join().unwrap())
}

#[derive(Debug)]
struct Difference {
    #[expect(dead_code, reason = "for the message")]
    way: Way,
    plain: Notes,
    hooked: Notes,
}

impl Difference {
    fn varies_on_threads(&self, case: fn(&mut Notes)) -> bool {
        let first = self
            .plain
            .iter()
            .zip(&self.hooked)
            .take_while(|(plain, hooked)| plain == hooked)
            .count();
        (0..10).any(|_| {
            let mut again = Notes::new();
            case(&mut again);
            again.get(first) != self.plain.get(first)
        })
    }

    /// Whether only the fiber has noted an errno that no change of timing can cause.
    fn has_foreign_error(&self) -> bool {
        let has = |notes: &Notes, errno| {
            notes.iter().any(|note| note.contains(&format!("Some({errno}))")))
        };
        let of_timing = [
            libc::EAGAIN,
            libc::EINTR,
            libc::ETIMEDOUT,
            libc::EINPROGRESS,
            libc::EALREADY,
            libc::EPIPE,
            libc::ECONNRESET,
            libc::EBADF,
        ];
        (1..=libc::EHWPOISON).any(|errno| {
            !of_timing.contains(&errno) && has(&self.hooked, errno) && !has(&self.plain, errno)
        })
    }
}

#[test]
#[should_panic(expected = "connect: Err")]
fn one_wrong_result_fails_the_case() {
    static HAS_FAILED: AtomicBool = AtomicBool::new(false);
    differ(false, |notes| {
        let fails = squall_fiber::in_fiber() && !HAS_FAILED.swap(true, Ordering::SeqCst);
        kind(
            notes,
            "connect",
            if fails { Err(std::io::Error::from_raw_os_error(libc::EIO)) } else { Ok(()) },
        );
    });
}

/// Runs a case in all ways at the same time: nearly all of its time are pauses.
fn compare(waits: bool, case: fn(&mut Notes)) -> Result<(), Difference> {
    let (plain, in_fibers) = thread::scope(|scope| {
        let ways = [Way::Private, Way::PrivateOnTwo, Way::Shared];
        let in_fibers = ways.map(|way| (way, scope.spawn(move || in_fiber(way, case))));
        let mut plain = Notes::new();
        case(&mut plain);
        let in_fibers = in_fibers.map(|(way, run)| match run.join() {
            Ok((hooked, other_ran)) => (way, hooked, other_ran),
            Err(panic) => std::panic::resume_unwind(panic),
        });
        (plain, in_fibers)
    });
    for (way, mut hooked, other_ran) in in_fibers {
        // With two workers the counting fiber may be with the other.
        if waits && !other_ran && way != Way::PrivateOnTwo {
            hooked.push("the wait blocked the worker".into());
        }
        if hooked != plain {
            return Err(Difference { way, plain, hooked });
        }
    }
    Ok(())
}

/// The kinds of fiber that a case runs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// With thread-locals of its own; the only worker serves its companions, too.
    Private,
    /// The same with a second worker, so that companions run at the same time, and either may move.
    PrivateOnTwo,
    /// With the worker's thread-locals.
    Shared,
}

impl Way {
    fn builder(self) -> Builder {
        Builder::new().tls(if self == Way::Shared { Tls::Shared } else { Tls::Private })
    }
}

/// Runs a case in a fiber. Also returns whether another fiber ran meanwhile.
fn in_fiber(way: Way, case: fn(&mut Notes)) -> (Notes, bool) {
    let manager = IoManager::new(if way == Way::PrivateOnTwo { 2 } else { 1 }, false).unwrap();
    let (ticks, done) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (counter, stop) = (Arc::clone(&ticks), Arc::clone(&done));
    manager.spawn(move || {
        while !stop.load(Ordering::SeqCst) {
            thread::sleep(Duration::from_millis(1));
            counter.fetch_add(1, Ordering::SeqCst);
        }
    });
    let fiber = manager.spawn_with(way.builder(), move || {
        // Ends the counting also when the case panics, or the manager would wait for it for ever.
        let _stop = StopOnDrop(done);
        let mut notes = Notes::new();
        case(&mut notes);
        notes
    });
    manager.stop();
    let notes = fiber.join().unwrap_or_else(|_| panic!("the case panicked in a fiber ({way:?})"));
    (notes, ticks.load(Ordering::SeqCst) > 1)
}

struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Starts `f` in the same kind of thread or fiber as the case. The returned closure joins it.
pub fn companion(f: impl FnOnce() + Send + 'static) -> Box<dyn FnOnce()> {
    match with_current(|current| current.map(|current| current.has_private_tls())) {
        None => {
            let thread = thread::spawn(f);
            Box::new(move || thread.join().unwrap())
        }
        Some(is_private) => {
            let tls = if is_private { Tls::Private } else { Tls::Shared };
            let fiber = Builder::new().tls(tls).spawn(f);
            Box::new(move || fiber.join().unwrap())
        }
    }
}

/// Notes what a C call returned, and errno if it failed.
pub fn raw(notes: &mut Notes, what: &str, result: impl Into<i64>) {
    let result = result.into();
    let errno = std::io::Error::last_os_error().raw_os_error();
    notes.push(format!("{what}: {result} {:?}", (result < 0).then_some(errno)));
}

/// As [`raw`], for calls that return a size.
pub fn raw_size(notes: &mut Notes, what: &str, result: isize) {
    raw(notes, what, result as i64);
}

/// Notes what a call of std returned.
pub fn kind<T: std::fmt::Debug>(notes: &mut Notes, what: &str, result: std::io::Result<T>) {
    notes.push(format!(
        "{what}: {:?}",
        result.map_err(|error| (error.kind(), error.raw_os_error()))
    ));
}

/// A high descriptor number for one run alone. The runs of a case are concurrent, and must not
/// reuse a number that another one has just closed.
pub fn own_number() -> RawFd {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    640 + (TAKEN.fetch_add(1, Ordering::Relaxed) % 200) as RawFd
}

/// Two ends of a TCP connection.
pub fn tcp_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (client, listener.accept().unwrap().0)
}

/// Sets SO_RCVTIMEO or SO_SNDTIMEO.
pub fn set_timeout(fd: RawFd, option: libc::c_int, timeout: Duration) {
    let value = libc::timeval {
        tv_sec: timeout.as_secs() as i64,
        tv_usec: i64::from(timeout.subsec_micros()),
    };
    // SAFETY: the option takes a timeval.
    let result = unsafe {
        libc::setsockopt(
            fd,
            libc::SOL_SOCKET,
            option,
            (&raw const value).cast(),
            size_of::<libc::timeval>() as u32,
        )
    };
    assert_eq!(result, 0);
}

pub fn poll(entries: &mut [libc::pollfd], timeout_ms: i32) -> i32 {
    // SAFETY: the entries are a live slice.
    unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, timeout_ms) }
}

pub fn entry(fd: RawFd, events: i16) -> libc::pollfd {
    libc::pollfd { fd, events, revents: 0 }
}

/// Messages of one vector each, for `recvmmsg` and `sendmmsg`.
pub fn messages(vectors: &mut [libc::iovec]) -> Vec<libc::mmsghdr> {
    vectors
        .iter_mut()
        .map(|vector| {
            // SAFETY: an all-zero message is valid.
            let mut message: libc::mmsghdr = unsafe { std::mem::zeroed() };
            message.msg_hdr.msg_iov = vector;
            message.msg_hdr.msg_iovlen = 1;
            message
        })
        .collect()
}

/// The order of events between a case and its companions. An event that causes another is noted
/// before it does.
#[derive(Debug, Clone, Default)]
pub struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    pub fn note(&self, event: impl Into<String>) {
        self.0.lock().unwrap().push(event.into());
    }

    /// Waits until so many events have been noted.
    pub fn until(&self, count: usize) {
        while self.0.lock().unwrap().len() < count {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Moves the events so far to the case's notes.
    pub fn close(&self, notes: &mut Notes) {
        notes.append(&mut self.0.lock().unwrap());
    }
}

/// Two connected stream sockets of each kind, which hold little.
pub fn stream_pairs() -> [(&'static str, OwnedFd, OwnedFd); 2] {
    let (client, server) = tcp_pair();
    let (a, b) = calls::socketpair(libc::SOCK_STREAM);
    let pairs = [("tcp", client.into(), server.into()), ("unix", a, b)];
    for (_, ours, theirs) in &pairs {
        small_buffers(ours);
        small_buffers(theirs);
    }
    pairs
}

/// Keeps a case that fills a socket's buffers short.
pub fn small_buffers(socket: &impl AsRawFd) {
    for option in [libc::SO_SNDBUF, libc::SO_RCVBUF] {
        assert_eq!(calls::set_option(socket.as_raw_fd(), libc::SOL_SOCKET, option, 32 * 1024), 0);
    }
}

/// Sends without waiting until the buffers of both ends stay full. Returns the bytes sent.
pub fn fill(fd: RawFd) -> usize {
    let piece = [0u8; 4096];
    let mut total = 0;
    loop {
        let before = total;
        while let Ok(count @ 1..) =
            usize::try_from(calls::send_with(fd, &piece, libc::MSG_DONTWAIT))
        {
            total += count;
        }
        if total == before {
            return total;
        }
        thread::sleep(Duration::from_millis(1));
    }
}

/// Waits until a sender elsewhere has filled the buffer of `fd`, so that it waits by now.
pub fn until_full(fd: RawFd) {
    while poll(&mut [entry(fd, libc::POLLOUT)], 0) > 0 {
        thread::sleep(Duration::from_millis(1));
    }
    thread::sleep(pause());
}

/// Receives until the end, slowly enough that the sender has to wait. Returns the bytes received.
pub fn drain(fd: RawFd) -> usize {
    let mut buffer = vec![0; 64 * 1024];
    let mut total = 0;
    loop {
        thread::sleep(Duration::from_micros(200));
        match calls::read(fd, &mut buffer) {
            count if count > 0 => total += count as usize,
            _ => return total,
        }
    }
}

/// Defines the tests of one call. `condition waits` runs the function `condition(notes, call)`.
macro_rules! cases {
    ($call:ident: $($condition:ident $waits:literal)*) => {
        mod $call {
            $(
                #[test]
                fn $condition() {
                    crate::harness::differ($waits, |notes| {
                        super::$condition(notes, crate::calls::$call)
                    });
                }
            )*
        }
    };
}
pub(crate) use cases;
