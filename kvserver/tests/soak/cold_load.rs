//! Values that exceed the nodes' memory, and clients that read and change them at random.
//!
//! Each key has one client, which knows what every read must return. The keys expire in a month,
//! so a wrong clock that the cluster trusts deletes them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::harness::{Cluster, Redis, Reply, eventually};

/// The other loads use the databases below it.
pub const DATABASE: u8 = 3;
const CLIENTS: usize = 4;
/// Each of five nodes then has 47 MiB of values, three times its `hot_bytes_max`.
const KEYS_PER_CLIENT: usize = 5_000;
const VALUE_BYTES: usize = 4_096;
const LIFETIME_SECONDS: &str = "2592000";
const REQUESTS_PER_CONNECTION: usize = 200;
/// Leaves time to the other loads.
const PAUSE: Duration = Duration::from_millis(2);
/// With these codes a request has not run.
const REFUSALS: [&str; 4] = ["CLUSTERDOWN", "TRYAGAIN", "DISKFULL", "LOADING"];
const SCRIPT: &str = "for _, key in ipairs(KEYS) do redis.call('SETRANGE', key, 0, ARGV[1]) end";

/// The clients, between the rounds.
pub struct ColdValues(Vec<Client>);

pub struct ColdLoad {
    stopping: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Client>>,
}

impl ColdValues {
    pub fn create(cluster: &Cluster) -> ColdValues {
        let clients = Vec::from_iter((0..CLIENTS).map(Client::new));
        let mut redis = connect(cluster.redis_address(1)).unwrap();
        for client in &clients {
            let sets = Vec::from_iter((0..KEYS_PER_CLIENT).map(|key| client.set(key, 0)));
            for chunk in sets.chunks(100) {
                assert_eq!(redis.pipeline(chunk).unwrap(), vec![Reply::ok(); chunk.len()]);
            }
        }
        ColdValues(clients)
    }

    pub fn start_load(&mut self, cluster: &Cluster) -> ColdLoad {
        let stopping = Arc::new(AtomicBool::new(false));
        let clients = self.0.drain(..).map(|client| {
            let addresses = cluster.ids().into_iter().map(|id| cluster.redis_address(id));
            let (addresses, stopping) = (Vec::from_iter(addresses), Arc::clone(&stopping));
            thread::spawn(move || client.work(&addresses, &stopping))
        });
        ColdLoad { clients: clients.collect(), stopping }
    }

    /// Stops the load, and checks every value.
    pub fn finish_load(&mut self, load: ColdLoad, cluster: &Cluster) {
        load.stopping.store(true, Ordering::Relaxed);
        self.0.extend(load.clients.into_iter().map(|client| client.join().unwrap()));
        let keys = Vec::from_iter(0..KEYS_PER_CLIENT);
        for (client, id) in self.0.iter_mut().zip(cluster.ids()) {
            for chunk in keys.chunks(500) {
                eventually("the values are read", || {
                    client.read(&mut connect(cluster.redis_address(id))?, chunk)
                });
            }
        }
    }
}

fn connect(address: SocketAddr) -> Option<Redis> {
    let mut redis = Redis::connect(address).ok()?;
    call(&mut redis, &words(&["SELECT", &DATABASE.to_string()])).ok()?;
    Some(redis)
}

/// What a fault has done to a request.
enum Failure {
    Refused,
    Uncertain,
}

fn call(redis: &mut Redis, command: &[String]) -> Result<Reply, Failure> {
    match redis.try_call(command).map_err(|_| Failure::Uncertain)? {
        Reply::Error(text) => match text.split(' ').next() {
            Some("UNCERTAIN") => Err(Failure::Uncertain),
            Some(code) if REFUSALS.contains(&code) => Err(Failure::Refused),
            _ => panic!("{} of {}: {text}", command[0], command[1]),
        },
        reply => Ok(reply),
    }
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// The start of a value. Its length never changes.
fn header(version: u64) -> String {
    format!("{version:020}")
}

struct Client {
    number: usize,
    /// The last version that was sent.
    version: u64,
    /// For each key, the version that was last acknowledged or read.
    known: Vec<u64>,
    /// The keys and versions of writes with an unknown outcome. Each may still take effect, once.
    uncertain: BTreeSet<(usize, u64)>,
}

impl Client {
    fn new(number: usize) -> Client {
        Client { number, version: 0, known: vec![0; KEYS_PER_CLIENT], uncertain: BTreeSet::new() }
    }

    fn name(&self, key: usize) -> String {
        format!("cold:{}:{key}", self.number)
    }

    /// After the header, each key has its own random letters.
    fn value(&self, key: usize, version: u64) -> String {
        let mut random = fastrand::Rng::with_seed((self.number * KEYS_PER_CLIENT + key) as u64);
        let mut value = header(version);
        value.extend((value.len()..VALUE_BYTES).map(|_| random.alphanumeric()));
        value
    }

    fn set(&self, key: usize, version: u64) -> Vec<String> {
        words(&["SET", &self.name(key), &self.value(key, version), "EX", LIFETIME_SECONDS])
    }

    fn work(mut self, addresses: &[SocketAddr], stopping: &AtomicBool) -> Client {
        while !stopping.load(Ordering::Relaxed) {
            thread::sleep(PAUSE);
            let Some(mut redis) = connect(*fastrand::choice(addresses).unwrap()) else { continue };
            for _ in 0..REQUESTS_PER_CONNECTION {
                if stopping.load(Ordering::Relaxed) || self.step(&mut redis).is_none() {
                    break;
                }
                thread::sleep(PAUSE);
            }
        }
        self
    }

    /// Sends a random request. Returns `None` after a fault.
    fn step(&mut self, redis: &mut Redis) -> Option<()> {
        let keys = [(); 2].map(|()| fastrand::usize(..KEYS_PER_CLIENT));
        let [first, second] = keys.map(|key| self.name(key));
        self.version += 1;
        let header = header(self.version);
        match fastrand::u8(..5) {
            0 => self.write(redis, &keys[..1], &self.set(keys[0], self.version)),
            1 => self.write(redis, &keys[..1], &words(&["SETRANGE", &first, "0", &header])),
            2 => self.write(redis, &keys, &words(&["EVAL", SCRIPT, "2", &first, &second, &header])),
            3 => self.read(redis, &keys[..1]),
            _ => self.read(redis, &keys),
        }
    }

    fn write(&mut self, redis: &mut Redis, keys: &[usize], command: &[String]) -> Option<()> {
        let reply = call(redis, command);
        for &key in keys {
            match reply {
                Ok(_) => self.known[key] = self.version,
                Err(Failure::Uncertain) => _ = self.uncertain.insert((key, self.version)),
                Err(Failure::Refused) => {}
            }
        }
        reply.ok().map(drop)
    }

    fn read(&mut self, redis: &mut Redis, keys: &[usize]) -> Option<()> {
        let names = keys.iter().map(|key| self.name(*key));
        let command = Vec::from_iter(["MGET".to_owned()].into_iter().chain(names));
        let reply = call(redis, &command).ok()?;
        let Reply::Array(values) = reply else { panic!("MGET has returned {reply:?}") };
        assert_eq!(values.len(), keys.len());
        keys.iter().zip(values).for_each(|(key, value)| self.check(*key, &value));
        Some(())
    }

    fn check(&mut self, key: usize, reply: &Reply) {
        let (name, known) = (self.name(key), self.known[key]);
        assert_ne!(*reply, Reply::Nil, "{name} is lost, or has expired");
        let value = reply.text();
        let version = value.get(..header(0).len()).and_then(|digits| digits.parse().ok());
        let version = version.unwrap_or_else(|| panic!("{name} has no version: {value}"));
        assert_eq!(value, self.value(key, version), "{name}");
        let is_possible = version == known || self.uncertain.remove(&(key, version));
        assert!(is_possible, "{name} has version {version} after {known}");
        self.known[key] = version;
    }
}
