//! A bucket in memory, with the failures of a service across a network.
//!
//! A request takes effect between its start and its response, even if its sender has been killed
//! or has timed out by then. A listing has pages, so it is not atomic.

use crate::lock;
use crate::plan::BucketCall;
use bytes::{Buf, Bytes};
use squall_archive::bucket::{Bucket, BucketError, Upload};
use squall_sim::{Random, World};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, Read, Write};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

/// The time of a request or a response, without faults.
pub const LATENCY_MAX: Duration = Duration::from_millis(40);
const TIMEOUT: Duration = Duration::from_secs(3);
const PAGE_OBJECTS_MAX: usize = 16;

pub type Objects = BTreeMap<String, Bytes>;

/// A fault of the bucket.
#[derive(Debug, Clone, Copy)]
pub enum Outage {
    /// Requests fail with this probability.
    Failing(f64),
    Stalling,
    Unresponsive,
}

/// Its clones share the objects.
#[derive(Clone)]
pub struct MemoryBucket {
    world: World,
    state: Arc<Mutex<State>>,
}

struct State {
    objects: Objects,
    /// The names of all objects that were ever stored.
    names: BTreeSet<String>,
    /// Changes that are on their way, by their arrival. `None` deletes.
    pending: BTreeMap<(Duration, String), Option<Bytes>>,
    /// With its end.
    outage: Option<(Outage, Duration)>,
    /// Each receives one message, at the start of the next such call.
    observers: Vec<(BucketCall, mpsc::Sender<()>)>,
    /// `None` in a copy, which responds at once.
    random: Option<Random>,
}

impl MemoryBucket {
    pub fn new(world: &World) -> Self {
        Self::with(world, Objects::new(), Some(world.random("bucket")))
    }

    /// Creates a bucket without latency.
    pub fn copy_of(world: &World, objects: Objects) -> Self {
        Self::with(world, objects, None)
    }

    fn with(world: &World, objects: Objects, random: Option<Random>) -> Self {
        let (names, pending, observers) = Default::default();
        let state = State { objects, names, pending, outage: None, observers, random };
        Self { world: world.clone(), state: Arc::new(Mutex::new(state)) }
    }

    pub fn objects(&self) -> Objects {
        self.state().objects.clone()
    }

    /// Returns the names of all objects, including deleted ones.
    pub fn all_names(&self) -> BTreeSet<String> {
        self.state().names.clone()
    }

    /// Replaces the current outage.
    pub fn set_outage(&self, outage: Outage, time: Duration) {
        self.state().outage = Some((outage, self.world.now() + time));
    }

    pub fn end_outage(&self) {
        self.state().outage = None;
    }

    /// Waits for the start of the next such call.
    pub fn wait_for(&self, call: BucketCall) {
        let (observer, started) = mpsc::channel();
        self.state().observers.push((call, observer));
        let _ = started.recv();
    }

    fn announce(&self, call: BucketCall) {
        let mut state = self.state();
        let observers = Vec::from_iter(state.observers.extract_if(.., |(of, _)| *of == call));
        drop(state);
        observers.into_iter().for_each(|(_, observer)| observer.send(()).unwrap_or_default());
    }

    /// Locks the state, and applies the changes that have arrived.
    fn state(&self) -> MutexGuard<'_, State> {
        let now = self.world.now();
        let mut state = lock(&self.state);
        while let Some(change) = state.pending.first_entry().filter(|next| next.key().0 <= now) {
            match change.remove_entry() {
                ((_, name), Some(content)) => {
                    state.names.insert(name.clone());
                    state.objects.insert(name, content)
                }
                ((_, name), None) => state.objects.remove(&name),
            };
        }
        state
    }

    /// Waits for the response to one request.
    fn request(&self, object: &str, effect: Effect) -> Result<(), BucketError> {
        let (now, mut guard) = (self.world.now(), self.state());
        let State { pending, outage, random: Some(random), .. } = &mut *guard else {
            return Ok(());
        };
        let mut arrival = random.duration(Duration::ZERO..LATENCY_MAX);
        let (mut arrives, mut responds) = (true, true);
        match outage.filter(|(_, end)| now < *end) {
            Some((Outage::Failing(probability), _)) => arrives = !random.chance(probability),
            Some((Outage::Stalling, end)) => arrival += end - now,
            Some((Outage::Unresponsive, _)) => responds = false,
            None => {}
        }
        match effect {
            Effect::Put(content) if arrives => {
                pending.insert((now + arrival, object.into()), Some(content))
            }
            Effect::Delete if arrives => pending.insert((now + arrival, object.into()), None),
            _ => None,
        };
        let response = arrival + random.duration(Duration::ZERO..LATENCY_MAX);
        drop(guard);
        std::thread::sleep(response.min(TIMEOUT));
        if arrives && responds && response <= TIMEOUT {
            return Ok(());
        }
        let source = io::ErrorKind::TimedOut.into();
        Err(BucketError::Unavailable { action: "reach", object: object.into(), source })
    }
}

/// What a request changes.
enum Effect {
    None,
    Put(Bytes),
    Delete,
}

impl fmt::Display for MemoryBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory://")
    }
}

impl Bucket for MemoryBucket {
    fn list(&self, folder: &str, visit: &mut dyn FnMut(&str, u64)) -> Result<(), BucketError> {
        let prefix = format!("{folder}/");
        let mut after = prefix.clone();
        loop {
            self.request(folder, Effect::None)?;
            let page: Vec<(String, u64)> = (self.state().objects)
                .range((Excluded(after), Unbounded))
                .take_while(|(name, _)| name.starts_with(&prefix))
                .take(PAGE_OBJECTS_MAX)
                .map(|(name, content)| (name.clone(), content.len() as u64))
                .collect();
            page.iter().for_each(|(name, bytes)| visit(name, *bytes));
            let Some((last, _)) = page.get(PAGE_OBJECTS_MAX - 1) else { return Ok(()) };
            after = last.clone();
        }
    }

    fn open(&self, name: &str) -> Result<Box<dyn Read + '_>, BucketError> {
        self.request(name, Effect::None)?;
        match self.state().objects.get(name) {
            Some(content) => Ok(Box::new(content.clone().reader())),
            None => Err(BucketError::Missing { object: name.into() }),
        }
    }

    fn create(&self, name: &str, _: u64) -> Result<Box<dyn Upload + '_>, BucketError> {
        let is_log = name.starts_with("log");
        self.announce(if is_log { BucketCall::LogUpload } else { BucketCall::SnapshotUpload });
        self.request(name, Effect::None)?;
        Ok(Box::new(MemoryUpload { bucket: self, name: name.into(), content: Vec::new() }))
    }

    fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.announce(BucketCall::Deletion);
        self.request(name, Effect::Delete)
    }

    fn remove_abandoned(&self, folder: &str, _: Duration) -> Result<(), BucketError> {
        self.request(folder, Effect::None)
    }
}

struct MemoryUpload<'a> {
    bucket: &'a MemoryBucket,
    name: String,
    content: Vec<u8>,
}

impl Write for MemoryUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.content.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for MemoryUpload<'_> {
    fn finish(self: Box<Self>) -> Result<(), BucketError> {
        self.bucket.request(&self.name, Effect::Put(self.content.into()))
    }
}
