//! The state of a simulated world: time, hosts, processes, descriptors, disks and connections.
//!
//! One lock guards everything. It is never held across a suspension, so it is never contended.
//! Nothing here waits: a call returns `Stop::Wait`, and `os.rs` waits.

pub(crate) mod address;
mod cache;
pub(crate) mod datagrams;
pub(crate) mod disk;
pub(crate) mod epoll;
mod locks;
pub(crate) mod net;
pub(crate) mod switches;

use crate::random::Random;
use crate::trace::{Call, Event, Trace};
use address::{Address, Port};
use datagrams::Datagrams;
use disk::{Disk, Inode, Loss};
use epoll::{Counter, Epoll};
use locks::FileLocks;
use net::{Connection, ConnectionId, Link, Listener, Segment};
use slab::Slab;
use squall_fiber::{JoinHandle, Wake, Waker};
use squall_hook::{Errno, OsExtension, Result};
use squall_hook_world::{StateGuard, StateLock};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};
use switches::{Delays, Switches};

/// Far above all real descriptors, so that the two ranges never overlap.
pub(crate) const FIRST_FD: RawFd = 1 << 30;
/// Initial monotonic time. Programs do not expect a clock near zero.
pub(crate) const UPTIME: Duration = Duration::from_secs(100_000);
/// Initial wall time: the start of 2026.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// Nanoseconds per call. Without a cost, a program that spins on the clock would never end.
const CALL_COST: u64 = 200;

pub(crate) type HostId = usize;
pub(crate) type ProcessId = usize;
pub(crate) type ObjectId = usize;

/// The reason why an attempt has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    Fail(Errno),
    Wait(Queue),
}

impl From<Errno> for Stop {
    fn from(errno: Errno) -> Self {
        Stop::Fail(errno)
    }
}

pub(crate) type Attempt<T> = core::result::Result<T, Stop>;

/// Returns what `getpid` gives in a process.
pub(crate) fn process_number(process: ProcessId) -> i32 {
    1000 + process as i32
}

/// Identifies a wait queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Queue {
    End {
        connection: ConnectionId,
        side: usize,
    },
    /// A listener, datagram socket, epoll instance or eventfd.
    Object(ObjectId),
    /// A file's locks.
    File(HostId, Inode),
    /// A change of the process state.
    Process(ProcessId),
}

#[derive(Debug, Default)]
pub(crate) struct Waiters {
    wakers: Vec<Waker>,
    /// Number of `wake` calls, for edge-triggered epoll.
    pub(crate) wake_count: u64,
}

impl Waiters {
    pub(crate) fn wake(&mut self) {
        self.wake_count += 1;
        for waker in self.wakers.drain(..) {
            waker.wake(Wake::Ready);
        }
    }
}

/// An open file description. Duplicated descriptors share it.
#[derive(Debug)]
pub(crate) struct Object {
    references: u32,
    pub(crate) nonblocking: bool,
    pub(crate) receive_timeout: Option<Duration>,
    pub(crate) send_timeout: Option<Duration>,
    /// Other socket options. Only `SO_LINGER` has an effect.
    pub(crate) options: BTreeMap<(i32, i32), i32>,
    pub(crate) kind: Kind,
}

#[derive(Debug)]
pub(crate) enum Kind {
    /// A stream socket that is neither listening nor connected.
    Socket {
        unix: bool,
        bound: Option<Address>,
    },
    Listener {
        address: Address,
        listener: Listener,
    },
    Datagrams(Datagrams),
    Connection {
        id: ConnectionId,
        side: usize,
    },
    File(OpenFile),
    Directory(Inode),
    Epoll(Epoll),
    Counter(Counter),
    Device(Device),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Device {
    Null,
    Random,
}

impl Device {
    pub(crate) fn at(path: &[u8]) -> Option<Self> {
        match path {
            b"/dev/null" => Some(Self::Null),
            b"/dev/random" | b"/dev/urandom" => Some(Self::Random),
            _ => None,
        }
    }
}

impl Kind {
    pub(crate) fn inode(&self) -> Option<Inode> {
        match self {
            Kind::File(OpenFile { inode, .. }) | Kind::Directory(inode) => Some(*inode),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenFile {
    pub(crate) inode: Inode,
    pub(crate) offset: u64,
    /// As given to `open`.
    pub(crate) flags: i32,
}

impl OpenFile {
    pub(crate) fn has(&self, flag: i32) -> bool {
        (self.flags & flag) != 0
    }

    pub(crate) fn access(&self) -> i32 {
        self.flags & libc::O_ACCMODE
    }
}

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) ip: Ipv4Addr,
    pub(crate) up: bool,
    /// Incremented at each power-on.
    pub(crate) boot: u32,
    pub(crate) disk: Disk,
    /// Offset of the wall clock in nanoseconds.
    pub(crate) clock_offset: i64,
    pub(crate) clock: Clock,
    next_port: u16,
    file_locks: BTreeMap<Inode, FileLocks>,
}

/// A monotonic clock with adjustable drift. Times are nanoseconds since the start.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Clock {
    drift_ppm: i64,
    since: u64,
    /// The reading at true time `since`.
    shown: u64,
}

impl Clock {
    #[inline]
    pub(crate) fn at(&self, now: u64) -> u64 {
        if self.drift_ppm == 0 {
            return self.shown + (now - self.since);
        }
        let passed =
            i128::from(now - self.since) * i128::from(1_000_000 + self.drift_ppm) / 1_000_000;
        self.shown + passed as u64
    }

    pub(crate) fn set_drift(&mut self, now: u64, drift_ppm: i64) {
        *self = Self { drift_ppm, since: now, shown: self.at(now) };
    }

    /// Converts a reading to true time. Rounds up, or a timer would fire early and wait again.
    /// Returns `None` beyond the end of the clock.
    fn true_time(&self, shown: Duration) -> Option<u64> {
        let left = u64::try_from(shown.as_nanos()).ok()?.saturating_sub(self.shown);
        if self.drift_ppm == 0 {
            return self.since.checked_add(left);
        }
        let drift = i128::from(1_000_000 + self.drift_ppm);
        self.since
            .checked_add(((i128::from(left) * 1_000_000 + drift - 1) / drift).try_into().ok()?)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessState {
    Running,
    /// Calls block until the process is resumed.
    Paused,
    /// Calls never return.
    Ended,
}

/// How a program ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Exit {
    /// Its main function returned.
    Returned,
    /// Its main function panicked, with this message.
    Panicked(String),
    /// It was killed, or its host lost power.
    Killed,
}

pub(crate) struct Process {
    pub(crate) host: HostId,
    pub(crate) state: ProcessState,
    pub(crate) exit: Option<Exit>,
    pub(crate) extension: Option<&'static OsExtension>,
    /// Indexed by `fd - FIRST_FD`.
    fds: Vec<Option<ObjectId>>,
    waiters: Waiters,
    pub(crate) countdown: Option<Countdown>,
    pub(crate) random: Random,
    pub(crate) working_directory: Vec<u8>,
    /// The names that its threads have given themselves, by fiber id.
    pub(crate) thread_names: BTreeMap<u64, String>,
    /// The id of the fiber that waits for its main function. No report shows that fiber.
    pub(crate) reaper: Option<u64>,
    delays: Delays,
}

/// A thread that has not been joined or detached.
pub(crate) struct Thread {
    pub(crate) fiber: JoinHandle<usize>,
    /// Its address is the `pthread_t`. To a function of glibc, zeroes are a thread that has ended.
    pub(crate) control_block: Box<[u64; 512]>,
}

/// The calls that [`Process::kill_after`](crate::Process::kill_after) counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counted {
    /// All calls.
    Calls,
    /// Calls that open, change or sync files.
    DiskCalls,
    /// Calls that open, rename or remove files. Between them a program's files may be inconsistent.
    NameCalls,
}

impl Counted {
    fn has(self, call: Call) -> bool {
        let is_name =
            matches!(call, Call::Open | Call::Rename | Call::Remove | Call::MakeDirectory);
        let is_content = matches!(call, Call::Write | Call::WriteAt | Call::SetLength | Call::Sync);
        match self {
            Counted::Calls => true,
            Counted::DiskCalls => is_name || is_content,
            Counted::NameCalls => is_name,
        }
    }
}

/// A pending kill, which happens after `left` more calls.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Countdown {
    pub(crate) of: Counted,
    pub(crate) left: u64,
    pub(crate) loses_power: bool,
}

pub(crate) enum NetworkEvent {
    Arrival { connection: ConnectionId, to: usize, segment: Segment },
    Resumption { connection: ConnectionId, to: usize },
    Datagram { from: SocketAddrV4, to: HostId, port: Port, bytes: Vec<u8> },
}

pub(crate) struct Streams {
    schedule: Random,
    network: Random,
    pub(crate) disk: Random,
}

/// The behaviour of a world without faults.
#[derive(Debug, Clone, Copy)]
pub struct Conditions {
    /// Typical one-way network latency.
    pub latency: Duration,
    /// Typical duration of a file sync.
    pub sync_latency: Duration,
    /// The probability that a fiber yields at the start of a call.
    pub preemption: f64,
}

impl Default for Conditions {
    /// A local network and a good disk.
    fn default() -> Self {
        Self {
            latency: Duration::from_micros(200),
            sync_latency: Duration::from_micros(500),
            preemption: 0.02,
        }
    }
}

pub(crate) struct State {
    pub(crate) now: u64,
    /// Keyed by due time, then by `order`.
    events: BTreeMap<(u64, u64), NetworkEvent>,
    order: u64,
    pub(crate) seed: u64,
    pub(crate) conditions: Conditions,
    pub(crate) random: Streams,
    pub(crate) trace: Trace,
    pub(crate) hosts: Vec<Host>,
    /// A square matrix, indexed by source and target.
    pub(crate) links: Vec<Link>,
    pub(crate) processes: Vec<Process>,
    pub(crate) objects: Slab<Object>,
    /// Indexed by id. Finished connections are `None`.
    pub(crate) connections: Vec<Option<Box<Connection>>>,
    /// Listeners and bound datagram sockets.
    listeners: BTreeMap<(HostId, Port), ObjectId>,
    next_pair: u64,
    /// Panics and unsupported calls of programs.
    pub(crate) failures: Vec<String>,
    pub(crate) faults: BTreeMap<&'static str, u64>,
    pub(crate) threads: BTreeMap<libc::pthread_t, Thread>,
    /// `None` if fibers switch only at calls.
    pub(crate) switches: Option<Switches>,
    /// The run is ending, so the driver must not stop it.
    pub(crate) is_ending: bool,
    /// The call that began last.
    call: Call,
}

/// The state that the processes, the driver and the scenario share.
pub(crate) struct Kernel {
    state: StateLock<State>,
    /// The `Instant` of true time 0.
    origin: Instant,
    /// `std::env::temp_dir`. A disk has it as soon as a program uses a name in it.
    pub(crate) temporary_directory: Vec<u8>,
}

impl Kernel {
    pub(crate) fn new(seed: u64, conditions: Conditions, detailed: bool) -> Self {
        let stream = |purpose| Random::new(seed, purpose);
        let random = Streams {
            schedule: stream("schedule"),
            network: stream("network"),
            disk: stream("disk"),
        };
        let state = State {
            now: 0,
            events: BTreeMap::new(),
            order: 0,
            seed,
            conditions,
            random,
            trace: Trace::new(detailed),
            hosts: Vec::new(),
            links: Vec::new(),
            processes: Vec::new(),
            objects: Slab::new(),
            connections: Vec::new(),
            listeners: BTreeMap::new(),
            next_pair: 0,
            failures: Vec::new(),
            faults: BTreeMap::new(),
            threads: BTreeMap::new(),
            switches: None,
            is_ending: false,
            call: Call::Open,
        };
        Self {
            state: StateLock::new(state),
            origin: squall_hook_world::instant_at(UPTIME),
            temporary_directory: std::env::temp_dir().into_os_string().into_encoded_bytes(),
        }
    }

    pub(crate) fn lock(&self) -> StateGuard<'_, State> {
        self.state.lock()
    }

    /// Converts a time since the start to an `Instant`.
    pub(crate) fn instant(&self, nanos: u64) -> Instant {
        self.origin + Duration::from_nanos(nanos)
    }

    /// Converts a deadline on a host's monotonic clock to true time.
    pub(crate) fn true_time(&self, host: HostId, deadline: Instant) -> Instant {
        let shown = deadline.saturating_duration_since(self.origin);
        let at = self.lock().hosts[host].clock.true_time(shown);
        at.map_or(deadline, |at| self.instant(at))
    }
}

impl State {
    // Time.

    pub(crate) fn schedule(&mut self, at: u64, what: NetworkEvent) {
        self.order += 1;
        self.events.insert((at, self.order), what);
    }

    pub(crate) fn next_event_at(&self) -> Option<u64> {
        self.events.first_key_value().map(|((at, _), _)| *at)
    }

    /// Runs all network events that are due.
    pub(crate) fn run_due_events(&mut self) {
        while let Some(due) = self.events.first_entry().filter(|e| e.key().0 <= self.now) {
            match due.remove() {
                NetworkEvent::Arrival { connection, to, segment } => {
                    self.arrive(connection, to, segment)
                }
                NetworkEvent::Resumption { connection, to } => self.resume(connection, to),
                NetworkEvent::Datagram { from, to, port, bytes } => {
                    self.arrive_datagram(from, to, port, bytes)
                }
            }
        }
    }

    pub(crate) fn advance(&mut self, to: u64) {
        let nanos = to.saturating_sub(self.now);
        self.now += nanos;
        if self.switches.is_some() {
            self.end_start_ups();
        }
        self.record_world(Event::Sleep { nanos });
    }

    /// Draws the next fiber to run.
    pub(crate) fn pick(&mut self, runnable: usize) -> usize {
        if self.switches.is_some() {
            self.now += switches::TURN_COST;
        }
        let index = self.random.schedule.index(runnable);
        self.record_world(Event::Pick { runnable, index });
        index
    }

    /// Charges the cost of a call. Returns whether the fiber should yield.
    pub(crate) fn begin_call(&mut self, call: Call) -> bool {
        self.call = call;
        self.now += CALL_COST;
        let preemption = self.conditions.preemption;
        preemption > 0.0 && self.random.schedule.chance(preemption)
    }

    /// Whether this call would kill the process.
    pub(crate) fn is_last_call(&self, process: ProcessId, call: Call) -> bool {
        let countdown = self.processes[process].countdown;
        countdown.is_some_and(|countdown| countdown.left == 0 && countdown.of.has(call))
    }

    /// Advances the process's countdown. Returns true if that killed the process.
    pub(crate) fn count_down(&mut self, process: ProcessId, call: Call) -> bool {
        let host = self.processes[process].host;
        let Some(countdown) = &mut self.processes[process].countdown else { return false };
        if !countdown.of.has(call) {
            return false;
        }
        if countdown.left > 0 {
            countdown.left -= 1;
            return false;
        }
        let loses_power = countdown.loses_power;
        self.note(Some(host), format!("the program ends in the middle of a call: {call:?}"));
        if loses_power {
            self.lose_power(host);
        } else {
            self.end_process(process, Exit::Killed);
        }
        true
    }

    /// Charges the cost of a clock read.
    pub(crate) fn begin_reading(&mut self) {
        self.now += CALL_COST / 4;
    }

    pub(crate) fn draw_disk_fault(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.random.disk.chance(probability)
    }

    pub(crate) fn break_sector(&mut self, host: HostId, path: &[u8]) -> bool {
        let disk = &mut self.hosts[host].disk;
        let Some(inode) = disk.find(path).ok().filter(|inode| disk.length(*inode) > 0) else {
            return false;
        };
        let page = self.random.disk.index(disk.length(inode)) / cache::PAGE_BYTES;
        disk.pages(inode).map(|pages| pages.break_page(page)).is_ok()
    }

    pub(crate) fn break_sector_at(&mut self, host: HostId, path: &[u8], offset: usize) -> bool {
        let (disk, page) = (&mut self.hosts[host].disk, offset / cache::PAGE_BYTES);
        disk.find(path).and_then(|inode| disk.pages(inode)).map(|it| it.break_page(page)).is_ok()
    }

    /// Reads up to `length` bytes of a file, past the page cache if `direct`.
    pub(crate) fn read_file(
        &mut self,
        host: HostId,
        inode: Inode,
        start: usize,
        length: usize,
        direct: bool,
    ) -> Result<Vec<u8>> {
        let disk = &mut self.hosts[host].disk;
        let (mut bytes, read_error) =
            (disk.read(inode, start, length)?.to_vec(), disk.faults.read_error);
        let pages = disk.pages(inode)?;
        let missing = pages.missing(&(start..start + bytes.len()), direct);
        let is_broken = missing.iter().any(|page| pages.is_unreadable(*page));
        if is_broken || (!missing.is_empty() && self.draw_disk_fault(read_error)) {
            self.note(Some(host), format!("a read fails with EIO (file {inode})"));
            self.count_fault("disk read error");
            return Err(Errno(libc::EIO));
        }
        let (disk, random) = (&mut self.hosts[host].disk, &mut self.random.disk);
        let is_misdirected = !missing.is_empty() && disk.draw_misdirected(random);
        let wrong =
            is_misdirected.then(|| disk.read_elsewhere(missing.len() * cache::PAGE_BYTES, random));
        let mut uncached = cache::Pages::default();
        let pages = if direct { &mut uncached } else { disk.pages(inode)? };
        pages.fill(&missing, wrong.as_deref());
        pages.overlay(start, &mut bytes);
        if is_misdirected {
            self.note(Some(host), format!("a read gets what stands elsewhere (file {inode})"));
            self.count_fault("misdirected read");
        }
        Ok(bytes)
    }

    pub(crate) fn rot(&mut self, host: HostId, path: &[u8]) -> bool {
        let disk = &mut self.hosts[host].disk;
        disk.find(path).is_ok_and(|inode| disk.rot(inode, &mut self.random.disk) == Ok(true))
    }

    /// Draws the duration of a sync, and whether it fails.
    pub(crate) fn draw_sync(&mut self, host: HostId) -> (Duration, bool) {
        let faults = self.hosts[host].disk.faults;
        let time = self.random.disk.skewed(self.conditions.sync_latency).mul_f64(faults.slowness);
        (time, self.draw_disk_fault(faults.sync_error))
    }

    pub(crate) fn monotonic(&self, host: HostId) -> Duration {
        let shown = self.hosts[host].clock.at(self.now);
        UPTIME + Duration::from_nanos(shown)
    }

    pub(crate) fn wall_clock(&self, host: HostId) -> Duration {
        let true_wall = EPOCH + (self.monotonic(host) - UPTIME);
        let offset = self.hosts[host].clock_offset;
        let size = Duration::from_nanos(offset.unsigned_abs());
        if offset < 0 { true_wall.saturating_sub(size) } else { true_wall + size }
    }

    // Trace.

    pub(crate) fn record_world(&mut self, event: Event) {
        self.trace.record(self.now, "", event);
    }

    pub(crate) fn note(&mut self, host: Option<HostId>, text: String) {
        let host = host.map_or("", |host| &self.hosts[host].name);
        self.trace.note(self.now, host, text);
    }

    pub(crate) fn count_fault(&mut self, fault: &'static str) {
        *self.faults.entry(fault).or_default() += 1;
    }

    /// Fails the run because of an unsupported call, and returns the call's error.
    pub(crate) fn refuse(&mut self, process: ProcessId, call: &str) -> Errno {
        let host = &self.hosts[self.processes[process].host].name;
        self.failures.push(format!("a program on {host} made an unsupported call: {call}"));
        Errno(libc::ENOSYS)
    }

    // Hosts.

    pub(crate) fn add_host(&mut self, name: &str) -> HostId {
        let id = self.hosts.len();
        let [high, low] = (id as u16 + 1).to_be_bytes();
        self.hosts.push(Host {
            name: name.to_owned(),
            ip: Ipv4Addr::new(10, 0, high, low),
            up: true,
            boot: 1,
            disk: Disk::new(),
            clock_offset: 0,
            clock: Clock::default(),
            next_port: 32_768,
            file_locks: BTreeMap::new(),
        });
        let old = core::mem::take(&mut self.links);
        let latency = self.conditions.latency;
        for from in 0..=id {
            for to in 0..=id {
                let known = (from < id && to < id).then(|| old[from * id + to]);
                self.links.push(known.unwrap_or(Link { cut: false, latency, loss: 0.0 }));
            }
        }
        id
    }

    pub(crate) fn link_mut(&mut self, from: HostId, to: HostId) -> &mut Link {
        let hosts = self.hosts.len();
        &mut self.links[from * hosts + to]
    }

    // Processes.

    pub(crate) fn add_process(&mut self, host: HostId) -> ProcessId {
        let id = self.processes.len();
        self.processes.push(Process {
            host,
            state: ProcessState::Running,
            exit: None,
            extension: None,
            fds: Vec::new(),
            waiters: Waiters::default(),
            countdown: None,
            random: Random::new(self.seed, &format!("process {id}")),
            working_directory: b"/".to_vec(),
            thread_names: BTreeMap::new(),
            reaper: None,
            delays: Delays::StartingUp,
        });
        id
    }

    /// Lists the extensions that identify the fibers of all processes.
    pub(crate) fn extensions(&self) -> Vec<&'static OsExtension> {
        self.processes.iter().filter_map(|process| process.extension).collect()
    }

    pub(crate) fn set_state(&mut self, process: ProcessId, state: ProcessState) {
        let process = &mut self.processes[process];
        process.state = state;
        process.waiters.wake();
    }

    pub(crate) fn end_process(&mut self, process: ProcessId, exit: Exit) {
        if self.processes[process].exit.is_some() {
            return;
        }
        self.processes[process].exit = Some(exit);
        self.set_state(process, ProcessState::Ended);
        for object in core::mem::take(&mut self.processes[process].fds).into_iter().flatten() {
            self.unlock_for_process(process, object);
            self.release(object);
        }
    }

    pub(crate) fn lose_power(&mut self, host: HostId) {
        let loss = [Loss::All, Loss::Some, Loss::Some, Loss::None][self.random.disk.index(4)];
        let share = match loss {
            Loss::All => "all",
            Loss::Some => "some",
            Loss::None => "none",
        };
        self.note(Some(host), format!("loses its power; of what was not synced, {share} is lost"));
        self.count_fault("power loss");
        self.hosts[host].up = false;
        // Drop the connections first, so that ending the processes sends no FIN or reset.
        self.forget_connections_of(host);
        for process in 0..self.processes.len() {
            if self.processes[process].host == host {
                self.end_process(process, Exit::Killed);
            }
        }
        self.hosts[host].file_locks.clear();
        self.hosts[host].disk.lose_power(loss, &mut self.random.disk);
    }

    pub(crate) fn replace_disk(&mut self, host: HostId) {
        let host = &mut self.hosts[host];
        let faults = host.disk.faults;
        host.disk = Disk::new();
        host.disk.faults = faults;
        host.file_locks.clear();
    }

    pub(crate) fn power_on(&mut self, host: HostId) {
        self.hosts[host].up = true;
        self.hosts[host].boot += 1;
        self.resume_traffic(|_, to| to == host);
    }

    // Descriptors.

    pub(crate) fn install(&mut self, process: ProcessId, kind: Kind, nonblocking: bool) -> RawFd {
        let object = self.objects.insert(Object {
            references: 0,
            nonblocking,
            receive_timeout: None,
            send_timeout: None,
            options: BTreeMap::new(),
            kind,
        });
        self.assign(process, object, FIRST_FD)
    }

    /// Gives an object the lowest free descriptor from `least`.
    pub(crate) fn assign(&mut self, process: ProcessId, object: ObjectId, least: RawFd) -> RawFd {
        let fds = &mut self.processes[process].fds;
        let least = (least.max(FIRST_FD) - FIRST_FD) as usize;
        let free =
            (least..fds.len()).find(|place| fds[*place].is_none()).unwrap_or(fds.len().max(least));
        if free >= fds.len() {
            fds.resize(free + 1, None);
        }
        fds[free] = Some(object);
        self.objects[object].references += 1;
        FIRST_FD + free as RawFd
    }

    #[inline]
    pub(crate) fn object_id(&mut self, process: ProcessId, fd: RawFd) -> Result<ObjectId> {
        if (0..FIRST_FD).contains(&fd) {
            let call = format!("{:?} on descriptor {fd}, which is the real machine's", self.call);
            return Err(self.refuse(process, &call));
        }
        let place = usize::try_from(fd.wrapping_sub(FIRST_FD)).map_err(|_| Errno::BADF)?;
        self.processes[process].fds.get(place).copied().flatten().ok_or(Errno::BADF)
    }

    pub(crate) fn object(&mut self, process: ProcessId, fd: RawFd) -> Result<&mut Object> {
        let id = self.object_id(process, fd)?;
        Ok(&mut self.objects[id])
    }

    pub(crate) fn close(&mut self, process: ProcessId, fd: RawFd) -> Result<()> {
        let object = self.object_id(process, fd)?;
        self.processes[process].fds[(fd - FIRST_FD) as usize] = None;
        self.unlock_for_process(process, object);
        self.release(object);
        Ok(())
    }

    fn release(&mut self, id: ObjectId) {
        self.objects[id].references -= 1;
        if self.objects[id].references > 0 {
            return;
        }
        let Object { kind, options, .. } = self.objects.remove(id);
        match kind {
            Kind::Socket { .. } | Kind::Device(_) => {}
            Kind::Epoll(mut epoll) => epoll.waiters.wake(),
            Kind::Counter(mut counter) => counter.waiters.wake(),
            Kind::Datagrams(mut socket) => {
                self.listeners.retain(|_, object| *object != id);
                socket.waiters.wake();
            }
            Kind::Listener { mut listener, .. } => {
                self.listeners.retain(|_, object| *object != id);
                listener.waiters.wake();
                for connection in listener.backlog {
                    self.close_end(connection, 1, true);
                }
            }
            Kind::Connection { id, side } => {
                let abortive = options.get(&(libc::SOL_SOCKET, libc::SO_LINGER)) == Some(&0);
                self.close_end(id, side, abortive);
            }
            Kind::File(OpenFile { inode, .. }) | Kind::Directory(inode) => {
                self.unlock_everywhere(id, inode)
            }
        }
    }

    // Waiting.

    /// Returns a descriptor's `poll` events and its wait queue.
    pub(crate) fn readiness(&mut self, process: ProcessId, fd: RawFd) -> (i16, Option<Queue>) {
        let Ok(id) = self.object_id(process, fd) else { return (libc::POLLNVAL, None) };
        match &self.objects[id].kind {
            Kind::File(_) | Kind::Directory(_) | Kind::Device(_) => {
                (libc::POLLIN | libc::POLLOUT, None)
            }
            Kind::Epoll(_) => (0, Some(Queue::Object(id))),
            Kind::Counter(counter) => {
                let readable = if counter.value > 0 { libc::POLLIN } else { 0 };
                (readable | libc::POLLOUT, Some(Queue::Object(id)))
            }
            Kind::Socket { .. } => (libc::POLLOUT | libc::POLLHUP, None),
            Kind::Datagrams(socket) => {
                let readable = if socket.inbox.is_empty() { 0 } else { libc::POLLIN };
                (readable | libc::POLLOUT, Some(Queue::Object(id)))
            }
            Kind::Listener { listener, .. } if listener.is_shut_down => (libc::POLLHUP, None),
            Kind::Listener { listener, .. } => (
                if listener.backlog.is_empty() { 0 } else { libc::POLLIN },
                Some(Queue::Object(id)),
            ),
            Kind::Connection { id: connection, side } => {
                let (connection, side) = (*connection, *side);
                let Some(end) = self.end(connection, side) else { return (libc::POLLNVAL, None) };
                let mut events = 0;
                if end.broken || end.error.is_some() {
                    events |= libc::POLLERR | libc::POLLHUP | libc::POLLIN | libc::POLLOUT;
                }
                if !end.unread.is_empty() || end.finished || end.read_shut {
                    events |= libc::POLLIN;
                }
                if end.finished {
                    events |= libc::POLLRDHUP;
                }
                if end.finished && end.sent_finish {
                    events |= libc::POLLHUP;
                }
                if end.open && end.space() > 0 {
                    events |= libc::POLLOUT;
                }
                (events, Some(Queue::End { connection, side }))
            }
        }
    }

    pub(crate) fn enqueue(&mut self, queue: Queue, waker: Waker) {
        if let Some(waiters) = self.waiters(queue) {
            waiters.wakers.push(waker);
        } else {
            // The object is gone. The fiber's retry reports that.
            waker.wake(Wake::Ready);
        }
    }

    pub(crate) fn dequeue(&mut self, queue: Queue, waker: &Waker) {
        if let Some(waiters) = self.waiters(queue) {
            waiters.wakers.retain(|waiter| !waiter.is_same(waker));
        }
    }

    fn waiters(&mut self, queue: Queue) -> Option<&mut Waiters> {
        match queue {
            Queue::End { connection, side } => Some(&mut self.end(connection, side)?.waiters),
            Queue::Object(object) => match &mut self.objects.get_mut(object)?.kind {
                Kind::Listener { listener, .. } => Some(&mut listener.waiters),
                Kind::Datagrams(socket) => Some(&mut socket.waiters),
                Kind::Epoll(epoll) => Some(&mut epoll.waiters),
                Kind::Counter(counter) => Some(&mut counter.waiters),
                _ => None,
            },
            Queue::File(host, inode) => {
                Some(&mut self.hosts[host].file_locks.get_mut(&inode)?.waiters)
            }
            Queue::Process(process) => Some(&mut self.processes[process].waiters),
        }
    }

    // Sockets.

    pub(crate) fn listen(&mut self, process: ProcessId, fd: RawFd, backlog: i32) -> Result<()> {
        let host = self.processes[process].host;
        let id = self.object_id(process, fd)?;
        let address = match &self.objects[id].kind {
            Kind::Socket { unix: true, bound: None } => return Err(Errno::INVAL),
            Kind::Socket { unix, bound } => bound.clone().unwrap_or(Address::unbound(*unix)),
            Kind::Listener { .. } => return Ok(()),
            Kind::Connection { .. } => return Err(Errno::INVAL),
            Kind::Datagrams(_) => return Err(Errno(libc::EOPNOTSUPP)),
            _ => return Err(Errno::NOTSOCK),
        };
        let (address, port) = match address {
            Address::Inet(mut inet) => {
                if inet.port() == 0 {
                    inet.set_port(self.free_port(host, Port::Tcp));
                }
                (Address::Inet(inet), Port::Tcp(inet.port()))
            }
            Address::Unix(path) => {
                let inode = self.hosts[host].disk.find(&path)?;
                (Address::Unix(path), Port::Unix(inode))
            }
        };
        if self.listeners.contains_key(&(host, port)) {
            return Err(Errno(libc::EADDRINUSE));
        }
        self.listeners.insert((host, port), id);
        let listener = Listener { limit: backlog.clamp(1, 4096) as usize, ..Listener::default() };
        self.objects[id].kind = Kind::Listener { address, listener };
        Ok(())
    }

    pub(crate) fn bind(&mut self, process: ProcessId, fd: RawFd, address: Address) -> Result<()> {
        let host = self.processes[process].host;
        let id = self.object_id(process, fd)?;
        let (unix, datagrams) = match &self.objects[id].kind {
            Kind::Socket { unix, bound: None } => (*unix, false),
            Kind::Datagrams(Datagrams { unix, port: None, .. }) => (*unix, true),
            Kind::File(_) | Kind::Directory(_) => return Err(Errno::NOTSOCK),
            _ => return Err(Errno::INVAL),
        };
        if unix != address.is_unix() {
            return Err(Errno(libc::EAFNOSUPPORT));
        }
        let mut file = None;
        match &address {
            Address::Inet(inet) => {
                let ip = inet.ip();
                if *ip != self.hosts[host].ip && !ip.is_unspecified() && !ip.is_loopback() {
                    return Err(Errno(libc::EADDRNOTAVAIL));
                }
                if !datagrams && self.listeners.contains_key(&(host, Port::Tcp(inet.port()))) {
                    return Err(Errno(libc::EADDRINUSE));
                }
            }
            Address::Unix(path) => {
                let now = self.now;
                file = Some(match self.hosts[host].disk.create_file(path, now) {
                    Err(Errno(libc::EEXIST)) => return Err(Errno(libc::EADDRINUSE)),
                    result => result?,
                });
            }
        }
        match &mut self.objects[id].kind {
            Kind::Datagrams(socket) => socket.address = address.clone(),
            Kind::Socket { bound, .. } => *bound = Some(address.clone()),
            _ => return Err(Errno::INVAL),
        }
        match (address, file) {
            (Address::Inet(inet), _) if datagrams => self.bind_udp(host, id, inet.port())?,
            (_, Some(inode)) if datagrams => self.reach_datagrams(host, id, Port::Unix(inode)),
            _ => {}
        }
        Ok(())
    }

    fn reach_datagrams(&mut self, host: HostId, id: ObjectId, port: Port) {
        if let Some(socket) = self.datagrams(id) {
            socket.port = Some(port);
            self.listeners.insert((host, port), id);
        }
    }

    /// Implements `socketpair`.
    pub(crate) fn pair(
        &mut self,
        process: ProcessId,
        datagrams: bool,
        nonblocking: bool,
    ) -> [RawFd; 2] {
        let host = self.processes[process].host;
        if !datagrams {
            let id = self.connect_within(host);
            return [0, 1]
                .map(|side| self.install(process, Kind::Connection { id, side }, nonblocking));
        }
        let ports = [0, 1].map(|side| Port::Unnamed(self.next_pair + side));
        self.next_pair += 2;
        [0, 1].map(|side| {
            let address = Address::unbound(true);
            let peer = Some(datagrams::Destination { host, port: ports[1 - side], address });
            let socket = Datagrams { peer, ..Datagrams::new(true) };
            let fd = self.install(process, Kind::Datagrams(socket), nonblocking);
            if let Ok(id) = self.object_id(process, fd) {
                self.reach_datagrams(host, id, ports[side]);
            }
            fd
        })
    }

    /// Frees the world's memory after a run.
    pub(crate) fn clear(&mut self) {
        self.events.clear();
        self.hosts.clear();
        self.processes.clear();
        self.objects.clear();
        self.connections.clear();
        self.listeners.clear();
        self.threads.clear();
        self.switches = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_monotonic_clock_drifts_and_never_jumps() {
        let mut clock = Clock::default();
        let mut now = 0;
        for drift in [0, 500, -500, 90_000, 0, -90_000, 1] {
            let before = clock.at(now);
            clock.set_drift(now, drift);
            assert_eq!(clock.at(now), before);
            let second = clock.at(now + 1_000_000_000) - before;
            assert_eq!(second as i64, 1_000_000_000 + drift * 1000);
            for wanted in [before, before + 1, before + 12_345, before + 1_000_000_007] {
                let at = clock.true_time(Duration::from_nanos(wanted)).unwrap();
                assert!(
                    clock.at(at) >= wanted && (at == now || clock.at(at - 1) < wanted),
                    "{drift} {wanted}"
                );
            }
            now += 7_777_777_777;
        }
    }
}
