//! Clients that write every type in several databases, and continue through failovers.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::{Cluster, Redis, Reply};

const LIBRARY: &str = "#!lua name=load\n\
    redis.register_function('draw', function(keys) \
    return redis.call('RPUSH', keys[1], math.random(1000), redis.call('TIME')[2]) end)";

/// Each is sent in one piece. `#` becomes a random number below 20, and `;` separates commands.
/// Many results depend on the entry's time, on its index or on the cluster's hash key.
const REQUESTS: &[&str] = &[
    "SET string:# #",
    "SET brief:# # PX 1#0",
    "APPEND text:# #;INCRBYFLOAT float 0.#;SETBIT bits #00 1",
    "RPUSH list:# # #;LPOP list:#",
    "HSET hash:# f# # g# #;HPEXPIRE hash:# 1#0 FIELDS 1 f#",
    "SADD set # 1# 2# word#;SPOP set",
    "ZADD zset #.5 m# # n#;ZPOPMIN zset",
    "XADD stream MAXLEN 50 * field #",
    "PFADD visitors # v#;GEOADD places 1# 4# place#",
    "ARSET array #000 #;ARINSERT array #",
    "JSON.SET document:# $ {\"list\":[#]};JSON.MERGE document $ {\"m#\":#}",
    "BF.ADD filter:# item#",
    "MULTI;INCR left;SADD drawn # # #;SPOP drawn;INCR right;EXEC",
    "EVAL redis.call('SET',KEYS[1],math.random(1e9)) 1 scripted:#",
    "EVAL redis.call('SET',KEYS[1],redis.call('RANDOMKEY')or'') 1 chosen",
    "FCALL draw 1 called:#",
    "RPUSH jobs #",
    "BLPOP jobs 0.01#",
    "BLMOVE jobs done LEFT RIGHT 0.02",
    "ACL SETUSER user# on >secret# ~string:* +@all",
    "NEXTID",
    "DEL list:# text:# called:#;PEXPIRE string:# 2#0",
    "SWAPDB 1 2",
];

/// It runs until it is dropped.
pub struct MixedLoad {
    stopping: Arc<AtomicBool>,
    clients: Vec<JoinHandle<BTreeSet<&'static str>>>,
}

impl MixedLoad {
    /// Starts two clients on each node, so that requests share entries.
    pub fn start(cluster: &Cluster) -> Self {
        let mut redis = cluster.redis(1);
        assert_eq!(redis.call(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]), Reply::bulk("load"));
        let stopping = Arc::new(AtomicBool::new(false));
        let clients = cluster.ids().repeat(2).into_iter().map(|id| {
            let (address, stopping) = (cluster.redis_address(id), Arc::clone(&stopping));
            thread::spawn(move || work(address, &stopping))
        });
        Self { clients: clients.collect(), stopping }
    }

    /// Stops the clients, and checks that every kind of request has succeeded.
    pub fn finish(self) {
        assert_eq!(self.stop(), Vec::<&str>::new(), "these requests have never succeeded");
    }

    /// Stops the clients, and returns the requests that have never succeeded.
    pub fn stop(mut self) -> Vec<&'static str> {
        self.stopping.store(true, Ordering::Relaxed);
        let done = self.clients.drain(..).flat_map(|client| client.join().unwrap());
        let done = BTreeSet::from_iter(done);
        REQUESTS.iter().copied().filter(|request| !done.contains(request)).collect()
    }
}

impl Drop for MixedLoad {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
    }
}

/// Returns the requests that have succeeded.
fn work(address: SocketAddr, stopping: &AtomicBool) -> BTreeSet<&'static str> {
    let mut done = BTreeSet::new();
    let mut connection = None;
    while !stopping.load(Ordering::Relaxed) {
        let request = fastrand::choice(REQUESTS).unwrap();
        match send(&mut connection, address, request) {
            Ok(true) => _ = done.insert(*request),
            Ok(false) | Err(_) => connection = None,
        }
        // The replay of a debug build must keep up with the log.
        thread::sleep(Duration::from_millis(10 * fastrand::u64(0..4)));
    }
    done
}

/// Returns whether no command has failed.
fn send(connection: &mut Option<Redis>, address: SocketAddr, request: &str) -> io::Result<bool> {
    let redis = match connection {
        Some(redis) => redis,
        None => connection.insert(Redis::connect(address)?),
    };
    let filled = request.chars().map(|letter| match letter {
        '#' => fastrand::u8(..20).to_string(),
        letter => letter.to_string(),
    });
    let line = format!("SELECT {};{}", fastrand::u8(..3), String::from_iter(filled));
    let commands = line.split(';').map(|command| command.split(' ').map(String::from).collect());
    let replies = redis.pipeline(&Vec::from_iter(commands))?;
    Ok(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))))
}
