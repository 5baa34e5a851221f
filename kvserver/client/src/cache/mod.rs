//! A client that keeps values in its own memory: the first level of a two-level cache.
//!
//! This file has the public interface and the retries. `connection.rs` does the I/O, `state.rs`
//! applies replies and invalidations, and `table.rs` holds the values.

mod connection;
mod state;
mod table;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use self::connection::{BARRIER, Command, Shared};
use self::state::Effect;
use self::table::Lookup;
use crate::config::Password;
use crate::runtime::uptime;
use crate::{ClusterConfig, Reply};

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The settings of a [`CachingClient`].
#[derive(Clone, Debug)]
pub struct CacheOptions {
    /// The limit on keys and values, plus 128 bytes for each entry. The default is 64 MiB.
    pub bytes_max: usize,
    /// A read sees every write that was acknowledged at least this long before it began. Hits need
    /// it to be several round trips. The default is 2 s.
    pub staleness_max: Duration,
    /// The ACL user; `None` for the default user.
    pub user: Option<String>,
    /// For the default user, `None` means the password of the configuration.
    pub password: Option<Password>,
    /// The id of the node to try first. Without a known id, the client draws one.
    pub first_node: Option<u64>,
    /// The client leaves a node that does not reply within this time. The default is 3 s.
    pub node_timeout: Duration,
    /// An operation starts no further attempt after this time. The default is 10 s.
    pub timeout: Duration,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self {
            bytes_max: 64 << 20,
            staleness_max: Duration::from_secs(2),
            user: None,
            password: None,
            first_node: None,
            node_timeout: Duration::from_secs(3),
            timeout: Duration::from_secs(10),
        }
    }
}

/// The counters of a [`CachingClient`] since its creation, and its present size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// Reads that were served from memory.
    pub hits: u64,
    /// Reads that needed a node.
    pub misses: u64,
    /// Entries dropped because of a write, or because their node lagged or failed.
    pub invalidations: u64,
    /// Entries dropped to stay within [`CacheOptions::bytes_max`].
    pub evictions: u64,
    /// The size that counts against that limit.
    pub bytes: usize,
    /// Cached keys, including those known to be absent.
    pub entries: usize,
}

/// Why an operation of a [`CachingClient`] has no result.
#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    /// Not executed: no node served the request within the timeout.
    #[error("no node is available; last error: {0}")]
    Unavailable(String),
    /// Not executed: a wrong password, a missing permission, a limit, or a key of another type.
    #[error("{0}")]
    Refused(String),
    /// The write may have been executed, or may be executed later.
    #[error("the outcome is not known: {0}")]
    Uncertain(String),
    /// The reply has the wrong type for the operation.
    #[error("the node replied {}", crate::reply_text::reply_text(.0))]
    UnexpectedReply(Reply),
}

/// A client for the strings of database 0 that serves repeated reads from memory.
///
/// A read sees this client's completed writes, and all others that are older than
/// [`CacheOptions::staleness_max`], even if the node or this process was frozen. When its node
/// fails, the client empties itself and moves to the next one. Fibers and threads can share it.
///
/// # Errors
/// Each operation fails with a [`CacheError`], which says whether it may have been executed.
///
/// # Blocking
/// A hit reads the clock and takes one short lock. Other operations suspend the calling fiber or
/// thread until their reply or the timeout.
///
/// # Examples
///
/// ```no_run
/// use squall_client::{CacheOptions, CachingClient, ClusterConfig};
///
/// let config = ClusterConfig::load("test.conf".as_ref())?;
/// let cache = CachingClient::new(&config, CacheOptions::default());
/// cache.put("greeting", "hello")?;
/// for _ in 0..1000 {
///     assert_eq!(cache.get("greeting")?.unwrap(), "hello");
/// }
/// println!("{} hits", cache.stats().hits);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct CachingClient {
    shared: Arc<Shared>,
}

impl CachingClient {
    /// Creates a client, which connects on first use.
    pub fn new(config: &ClusterConfig, options: CacheOptions) -> Self {
        Self { shared: Arc::new(Shared::new(config.clone(), options)) }
    }

    /// Returns the value of a key, if it exists. The absence of a key is cached too.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, CacheError> {
        let key = key.as_ref();
        let now = uptime();
        if let Lookup::Hit(value) = self.shared.lock().state.table.get(key, now) {
            return Ok(value);
        }
        match self.call(&[&[b"GET", key], &[b"PTTL", key]], &Effect::Fill(key.into()))? {
            Reply::Bulk(value) => Ok(Some(value)),
            Reply::Nil => Ok(None),
            reply => Err(CacheError::UnexpectedReply(reply)),
        }
    }

    /// Sets a key, at most once.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), CacheError> {
        self.write(&[b"SET", key.as_ref(), value.as_ref()]).map(drop)
    }

    /// Sets a key that expires after `lifetime`, which is at least 1 ms.
    pub fn put_expiring(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lifetime: Duration,
    ) -> Result<(), CacheError> {
        let ms = lifetime.as_millis().to_string();
        self.write(&[b"SET", key.as_ref(), value.as_ref(), b"PX", ms.as_bytes()]).map(drop)
    }

    /// Deletes a key, at most once, and returns whether it existed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        Ok(self.write(&[b"DEL", key.as_ref()])? != Reply::Integer(0))
    }

    /// Makes later reads see every write that was acknowledged, to any client, before this call.
    pub fn sync(&self) -> Result<(), CacheError> {
        self.call(BARRIER, &Effect::Renew).map(drop)
    }

    /// Returns the counters, without a request.
    pub fn stats(&self) -> CacheStats {
        self.shared.lock().state.table.stats()
    }

    /// Returns the id of the connected node, without a request.
    pub fn node(&self) -> Option<u64> {
        self.shared.connection().map(|connection| connection.node)
    }

    /// Sends a command whose first argument is the key that it writes.
    fn write(&self, command: Command) -> Result<Reply, CacheError> {
        self.call(&[command], &Effect::Write(command[1].into()))
    }

    /// Returns the reply to the first command.
    fn call(&self, commands: &[Command], effect: &Effect) -> Result<Reply, CacheError> {
        let started = Instant::now();
        loop {
            let connection = self.shared.connect(started);
            match connection.and_then(|connection| self.shared.call(&connection, commands, effect))
            {
                Err(CacheError::Unavailable(_))
                    if started.elapsed() + RETRY_PAUSE < self.shared.options.timeout =>
                {
                    std::thread::sleep(RETRY_PAUSE);
                }
                result => return result,
            }
        }
    }
}

impl Drop for CachingClient {
    fn drop(&mut self) {
        if let Some(connection) = self.shared.connection() {
            self.shared.close(&connection, "the client was dropped");
        }
    }
}
