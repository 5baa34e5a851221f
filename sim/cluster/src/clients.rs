//! The clients of the linearizability check. They use `KvClient` or the unmodified `redis` crate.

use crate::changes::Changes;
use crate::checker::Checker;
use crate::history::{History, LONG, Operation, Token, decode, encode};
use crate::lock;
use OpResult::{Done, Invalid, Refused, Unknown};
use bytes::Bytes;
use redis::{Connection, RedisResult, Value, cmd};
use squall_kvserver::client::{KvClient, KvClientError};
use squall_kvserver::config::ClusterConfig;
use squall_kvserver::features::CROSS_PARTITION;
use squall_kvserver::resp::Reply;
use squall_sim::{Random, World};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

/// Keys in use at a time. They rotate to keep histories, and so the search, short.
const KEYS: u64 = 5;
const KEYS_LAST: Duration = Duration::from_secs(8);
/// Clients idle for `IDLE` at the end of each `CYCLE`, long enough for the cluster to quiesce.
const CYCLE: Duration = Duration::from_secs(30);
const IDLE: Duration = Duration::from_secs(7);

/// The state that all clients share.
pub(crate) struct Traffic {
    pub(crate) config: ClusterConfig,
    pub(crate) password: &'static str,
    pub(crate) checker: Arc<Checker>,
    pub(crate) history: History,
    pub(crate) changes: Changes,
    pub(crate) stop: AtomicBool,
    /// The store has partitions, or may get some.
    pub(crate) has_splits: bool,
    /// Some nodes may have `hot_bytes_max`.
    pub(crate) has_tiers: bool,
    /// The links are those of one data centre, unless a fault slows them.
    pub(crate) is_lan: bool,
    /// A fault has begun that can keep a node from another node, or from a leader.
    pub(crate) is_disturbed: AtomicBool,
    tokens: AtomicU32,
    /// Replies that a correct cluster never gives.
    pub(crate) invalid_replies: std::sync::Mutex<Vec<String>>,
}

impl Traffic {
    pub(crate) fn new(config: ClusterConfig, password: &'static str, has_splits: bool) -> Self {
        Self {
            config,
            password,
            checker: Arc::default(),
            history: History::default(),
            changes: Changes::default(),
            stop: AtomicBool::new(false),
            has_splits,
            has_tiers: false,
            is_lan: false,
            is_disturbed: AtomicBool::new(false),
            tokens: AtomicU32::new(1),
            invalid_replies: std::sync::Mutex::default(),
        }
    }

    pub(crate) fn token(&self) -> Token {
        self.tokens.fetch_add(1, Relaxed)
    }

    pub(crate) fn with_tiers(self, has_tiers: bool) -> Self {
        Self { has_tiers, ..self }
    }

    /// Returns a token that replaces a value. Appended ones stay short, to keep snapshots small.
    fn first_token(&self) -> Token {
        let token = self.token();
        if self.has_tiers && !token.is_multiple_of(4) { token | LONG } else { token }
    }

    pub(crate) fn fail(&self, text: String) {
        // So that the timeline says when.
        log::error!("{text}");
        lock(&self.invalid_replies).push(text);
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ClientOp {
    Get,
    Set(Token),
    SetIfAbsent(Token),
    Append(Token),
    Swap(Vec<Token>, Token),
    Delete,
}

/// Prefix of key pairs (suffixes `a` and `b`). Transactions write both, so they are always equal.
const TWINS: &str = "twins-";
/// The hash tag of the keys that watchers follow in a run with splits: revisions belong to one
/// partition. Twins without it cross partitions, or get `CROSSSLOT` below feature level 7.
const TAG: &str = "{watched}";

fn is_twins(key: &str) -> bool {
    key.trim_start_matches(TAG).starts_with(TWINS)
}

fn tag(traffic: &Traffic, random: &mut Random) -> &'static str {
    if traffic.has_splits && random.chance(0.6) { TAG } else { "" }
}

impl ClientOp {
    /// Returns the history entry for an unknown outcome. Reads have none.
    fn unknown(&self) -> Option<Operation> {
        match self {
            ClientOp::Get => None,
            ClientOp::Set(token) => Some(Operation::Set(*token)),
            ClientOp::SetIfAbsent(token) => Some(Operation::SetIfAbsent(*token, None)),
            ClientOp::Append(token) => Some(Operation::Append(*token, None)),
            ClientOp::Swap(seen, token) => Some(Operation::Swap(seen.clone(), *token, None)),
            ClientOp::Delete => Some(Operation::Delete(None)),
        }
    }
}

enum OpResult {
    Done(Operation),
    /// It may have run, or may run later.
    Unknown,
    /// It has not run and never will.
    Refused,
    /// As `Refused`, if the store has split below feature level 7.
    CrossSlot,
    /// A correct cluster never gives this reply.
    Invalid(String),
}

pub(crate) fn is_idle_time(world: &World) -> bool {
    world.now().as_secs() % CYCLE.as_secs() >= (CYCLE - IDLE).as_secs()
}

/// Runs random operations until the run stops.
pub(crate) fn work(traffic: &Traffic, world: &World, client: usize, with_redis: bool) {
    let mut random = world.random(&format!("client {client}"));
    let mut kind = match with_redis {
        true => ClientKind::Redis { connection: None, node: client },
        false => ClientKind::KvClient(new_kv_client(traffic, &mut random)),
    };
    let pause = random.duration(Duration::from_millis(5)..Duration::from_millis(120));
    // Read-only clients matter: only they keep querying a leader that cannot commit.
    let reads = *random.choice(&[0.4, 0.4, 0.7, 1.0]);
    // Reconnecting models many short-lived clients, each with its own session.
    let leaves = *random.choice(&[0.0, 0.0, 0.02, 0.2]);
    while !traffic.stop.load(Relaxed) {
        std::thread::sleep(random.duration(Duration::ZERO..pause * 2));
        if is_idle_time(world) {
            continue;
        }
        if random.chance(leaves) {
            match &mut kind {
                ClientKind::KvClient(kv_client) => *kv_client = new_kv_client(traffic, &mut random),
                ClientKind::Redis { connection, .. } => *connection = None,
            }
        }
        let epoch = world.now().as_secs() / KEYS_LAST.as_secs();
        let epoch = if random.chance(0.1) { epoch.saturating_sub(1) } else { epoch };
        let reads = random.chance(reads);
        if random.chance(0.08) {
            let op = if reads { ClientOp::Get } else { ClientOp::Append(traffic.token()) };
            let key = format!("{}{TWINS}{epoch}", tag(traffic, &mut random));
            step(traffic, &mut kind, client, &key, op);
            continue;
        }
        let key = format!("key-{epoch}-{}", random.below(KEYS));
        if reads {
            step(traffic, &mut kind, client, &key, ClientOp::Get);
            continue;
        }
        if random.chance(0.15) {
            // Expiry depends on clocks, so only the comparison of replicas checks these keys.
            set_expiring(&kind, tag(traffic, &mut random), &mut random);
            continue;
        }
        let op = match random.below(12) {
            0..4 => ClientOp::Set(traffic.first_token()),
            4..6 => ClientOp::SetIfAbsent(traffic.first_token()),
            6..9 => ClientOp::Append(traffic.token()),
            9 => ClientOp::Delete,
            _ => match step(traffic, &mut kind, client, &key, ClientOp::Get) {
                Some(Operation::Get(Some(seen))) => ClientOp::Swap(seen, traffic.token()),
                _ => continue,
            },
        };
        step(traffic, &mut kind, client, &key, op);
    }
}

/// Follows the change feed until the run stops. Moves to the next node after an error.
pub(crate) fn watch(traffic: &Traffic, first: usize) {
    let (mut node, mut seen, mut compacted) = (first, 0, 0);
    let mut slot = None;
    loop {
        let nodes = traffic.config.nodes.len();
        if slot.is_none() {
            slot = connect(traffic, node).ok();
        }
        let ask = |connection: &mut Connection| {
            let filter = traffic.has_splits.then_some(("PREFIX", TAG));
            let options = (filter, "COUNT", 100, "BLOCK", 300);
            cmd("CHANGES").arg(seen).arg(options).query(connection)
        };
        let reply: Option<RedisResult<Value>> = slot.as_mut().map(ask);
        let quiet = match reply {
            Some(Ok(value)) => match page(&value) {
                Some((next, changes)) => {
                    let quiet = changes.is_empty();
                    traffic.changes.page(node % nodes + 1, seen, next, changes);
                    (seen, compacted) = (next, 0);
                    quiet
                }
                None => {
                    traffic.fail(format!("a watcher received {value:?}"));
                    return;
                }
            },
            Some(Err(error)) if error.code() == Some("COMPACTED") => {
                // Another node may still have the changes. If none does, skip the gap.
                compacted += 1;
                let kept = error.to_string().split("revision ").nth(1).and_then(first_number);
                if let (true, Some(kept)) = (compacted >= nodes, kept) {
                    (seen, compacted) = (kept, 0);
                } else {
                    (slot, node) = (None, node + 1);
                }
                false
            }
            _ => {
                (slot, node) = (None, node + 1);
                std::thread::sleep(Duration::from_millis(100));
                true
            }
        };
        if quiet && traffic.stop.load(Relaxed) {
            return;
        }
    }
}

fn first_number(text: &str) -> Option<u64> {
    text.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

/// Parses a reply to `CHANGES` into its last revision and its changes.
fn page(reply: &Value) -> Option<(u64, Vec<(u64, String)>)> {
    use redis::Value::{Array, Int};
    let Array(parts) = reply else { return None };
    let [Int(seen), Array(changes)] = parts.as_slice() else { return None };
    let change = |change: &Value| {
        let Array(parts) = change else { return None };
        let [Int(revision), what @ ..] = parts.as_slice() else { return None };
        Some((u64::try_from(*revision).ok()?, format!("{what:?}")))
    };
    Some((u64::try_from(*seen).ok()?, changes.iter().map(change).collect::<Option<_>>()?))
}

fn set_expiring(kind: &ClientKind, tag: &str, random: &mut Random) {
    if let ClientKind::KvClient(Some(kv_client)) = kind {
        let key = format!("{tag}fleeting-{}", random.below(20));
        let ms = (random.below(3_000) + 1).to_string();
        let _ = kv_client.execute(vec![words(["SET", &key, "x", "PX", &ms])], false);
    }
}

/// Reads every key in the history, with retries. Returns false if one stays unreadable.
pub(crate) fn read_all(traffic: &Traffic, world: &World, client: usize) -> bool {
    let mut random = world.random("reader");
    let mut kind = ClientKind::KvClient(new_kv_client(traffic, &mut random));
    let keys = traffic.history.keys();
    keys.iter()
        .all(|key| (0..20).any(|_| step(traffic, &mut kind, client, key, ClientOp::Get).is_some()))
}

fn new_kv_client(traffic: &Traffic, random: &mut Random) -> Option<KvClient> {
    let timeout = random.duration(Duration::from_secs(1)..Duration::from_secs(6));
    KvClient::new(&traffic.config).ok().map(|kv_client| kv_client.with_timeout(timeout))
}

#[expect(clippy::large_enum_variant, reason = "each client has one")]
enum ClientKind {
    KvClient(Option<KvClient>),
    /// Each client starts on a different node, so that both sides of a partition have one.
    Redis {
        connection: Option<Connection>,
        node: usize,
    },
}

/// Runs one client operation. Returns it if it succeeded.
fn step(
    traffic: &Traffic,
    kind: &mut ClientKind,
    client: usize,
    key: &str,
    op: ClientOp,
) -> Option<Operation> {
    let called = traffic.history.moment();
    let result = match kind {
        ClientKind::KvClient(Some(kv_client)) => by_kv_client(traffic, kv_client, key, &op),
        ClientKind::KvClient(None) => Invalid("cannot create a KvClient".into()),
        ClientKind::Redis { connection, node } => {
            if connection.is_none() {
                *connection = connect(traffic, *node).ok();
            }
            match connection {
                Some(open) => by_redis(open, key, &op).unwrap_or_else(|| {
                    *connection = None;
                    Unknown
                }),
                None => {
                    *node += 1;
                    Refused
                }
            }
        }
    };
    match result {
        Done(operation) => {
            traffic.history.record(client, key, operation.clone(), called, true);
            return Some(operation);
        }
        Unknown => {
            if let Some(operation) = op.unknown() {
                traffic.history.record(client, key, operation, called, false);
            }
        }
        Refused => {}
        OpResult::CrossSlot if traffic.checker.allows_cross_slot_error() => {}
        OpResult::CrossSlot => traffic.fail(format!("client {client}, {op:?} of {key}: CROSSSLOT")),
        Invalid(text) => traffic.fail(format!("client {client}, {op:?} of {key}: {text}")),
    }
    None
}

fn value(bytes: &[u8]) -> OpResult {
    match decode(bytes) {
        Some(tokens) => Done(Operation::Get(Some(tokens))),
        None => Invalid(format!("the value is {:?}", String::from_utf8_lossy(bytes))),
    }
}

/// Merges the results for a key pair, which must be equal.
fn both(one: OpResult, other: OpResult) -> OpResult {
    match (one, other) {
        (Done(one), Done(other)) if one != other => {
            Invalid(format!("a transaction is partly visible: {one:?}, {other:?}"))
        }
        (Invalid(text), _) | (_, Invalid(text)) => Invalid(text),
        (one, _) => one,
    }
}

pub(crate) fn words<const N: usize>(words: [&str; N]) -> Vec<Bytes> {
    words.into_iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn appended(token: Token, length: i64) -> OpResult {
    Done(Operation::Append(token, Some(length.max(0) as u64)))
}

fn by_kv_client(traffic: &Traffic, kv_client: &KvClient, key: &str, op: &ClientOp) -> OpResult {
    let (a, b) = (format!("{key}a"), format!("{key}b"));
    let command = match op {
        ClientOp::Get if is_twins(key) => words(["MGET", &a, &b]),
        ClientOp::Get => words(["GET", key]),
        // `INCR` fails, and the other commands must still run.
        ClientOp::Append(token) if is_twins(key) => {
            let token = encode(*token);
            let line =
                format!("TRANSACTION 0 3 APPEND {a} {token} 2 INCR {a} 3 APPEND {b} {token}");
            line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
        }
        ClientOp::Set(token) => words(["SET", key, &encode(*token)]),
        ClientOp::SetIfAbsent(token) => words(["SET", key, &encode(*token), "NX"]),
        ClientOp::Append(token) => words(["APPEND", key, &encode(*token)]),
        ClientOp::Swap(seen, token) => {
            let seen: String = seen.iter().map(|token| encode(*token)).collect();
            words(["SET", key, &encode(*token), "IFEQ", &seen])
        }
        ClientOp::Delete => words(["DEL", key]),
    };
    let mut result = kv_client.execute(vec![command], *op == ClientOp::Get);
    if let Ok([Reply::Error(text)]) = result.as_deref()
        && text.starts_with("CROSSSLOT")
        && key.starts_with(TWINS)
    {
        if *op != ClientOp::Get || traffic.checker.level() >= CROSS_PARTITION {
            return OpResult::CrossSlot;
        }
        let reads = vec![words(["GET", &a]), words(["GET", &b])];
        result = kv_client.execute(reads, true).map(|values| vec![Reply::Array(values)]);
        // Only below that level can no transaction have come between the reads.
        if traffic.checker.level() >= CROSS_PARTITION {
            return Refused;
        }
    }
    let replies = match result {
        Ok(replies) => replies,
        Err(KvClientError::Uncertain(_)) => return Unknown,
        Err(
            KvClientError::NoLeader { .. }
            | KvClientError::Refused(_)
            | KvClientError::SessionForgotten,
        ) => {
            return Refused;
        }
        Err(error) => return Invalid(error.to_string()),
    };
    let get = |reply: &Reply| match reply {
        Reply::Bulk(bytes) => value(bytes),
        Reply::Nil => Done(Operation::Get(None)),
        reply => Invalid(format!("{reply:?}")),
    };
    match (op, replies.as_slice()) {
        (ClientOp::Get, [Reply::Array(values)]) if values.len() == 2 => {
            both(get(&values[0]), get(&values[1]))
        }
        (ClientOp::Get, [reply]) => get(reply),
        (_, [Reply::Error(text)]) if key.starts_with(TWINS) => match text.split(' ').next() {
            Some("CLUSTERDOWN" | "TRYAGAIN" | "DISKFULL") => Refused,
            Some("UNCERTAIN") => Unknown,
            _ => Invalid(text.to_string()),
        },
        (ClientOp::Set(token), [Reply::Status(_)]) => Done(Operation::Set(*token)),
        (ClientOp::SetIfAbsent(token), [reply @ (Reply::Status(_) | Reply::Nil)]) => {
            Done(Operation::SetIfAbsent(*token, Some(*reply != Reply::Nil)))
        }
        (ClientOp::Swap(seen, token), [reply @ (Reply::Status(_) | Reply::Nil)]) => {
            Done(Operation::Swap(seen.clone(), *token, Some(*reply != Reply::Nil)))
        }
        (ClientOp::Append(token), [Reply::Integer(length)]) => appended(*token, *length),
        (ClientOp::Append(token), [Reply::Array(replies)]) => match replies.as_slice() {
            [Reply::Integer(one), Reply::Error(_), Reply::Integer(other)] => {
                both(appended(*token, *one), appended(*token, *other))
            }
            replies => Invalid(format!("{replies:?}")),
        },
        (ClientOp::Delete, [Reply::Integer(count)]) => Done(Operation::Delete(Some(*count > 0))),
        (_, replies) => Invalid(format!("{replies:?}")),
    }
}

pub(crate) fn connect(traffic: &Traffic, node: usize) -> RedisResult<Connection> {
    connect_within(traffic, node, Duration::from_secs(2))
}

/// `timeout` includes the login, which may wait for an election.
pub(crate) fn connect_within(
    traffic: &Traffic,
    node: usize,
    timeout: Duration,
) -> RedisResult<Connection> {
    let nodes = &traffic.config.nodes;
    let address = nodes[node % nodes.len()].redis_address();
    let client = redis::Client::open(format!("redis://:{}@{address}/", traffic.password))?;
    let connection = client.get_connection_with_timeout(timeout)?;
    connection.set_read_timeout(Some(Duration::from_secs(8)))?;
    connection.set_write_timeout(Some(Duration::from_secs(8)))?;
    Ok(connection)
}

/// Returns `None` if the connection broke.
fn by_redis(connection: &mut Connection, key: &str, op: &ClientOp) -> Option<OpResult> {
    let (a, b) = (format!("{key}a"), format!("{key}b"));
    let get = |reply: &Value| match reply {
        Value::BulkString(bytes) => value(bytes),
        Value::Nil => Done(Operation::Get(None)),
        reply => Invalid(format!("{reply:?}")),
    };
    let reply = match op {
        ClientOp::Get if is_twins(key) => cmd("MGET").arg(a).arg(b).query(connection),
        ClientOp::Get => cmd("GET").arg(key).query(connection),
        ClientOp::Append(token) if is_twins(key) => {
            let token = encode(*token);
            let mut pipe = redis::pipe();
            pipe.atomic().cmd("APPEND").arg(a).arg(&token).cmd("APPEND").arg(b).arg(&token);
            pipe.query(connection)
        }
        ClientOp::Set(token) => cmd("SET").arg(key).arg(encode(*token)).query(connection),
        ClientOp::SetIfAbsent(token) => {
            cmd("SET").arg(key).arg(encode(*token)).arg("NX").query(connection)
        }
        ClientOp::Append(token) => cmd("APPEND").arg(key).arg(encode(*token)).query(connection),
        ClientOp::Swap(seen, token) => swap(connection, key, seen, *token),
        ClientOp::Delete => cmd("DEL").arg(key).query(connection),
    };
    Some(match (op, reply) {
        (ClientOp::Get, Ok(Value::Array(values))) if values.len() == 2 => {
            both(get(&values[0]), get(&values[1]))
        }
        (ClientOp::Get, Ok(reply)) => get(&reply),
        (ClientOp::Set(token), Ok(Value::Okay)) => Done(Operation::Set(*token)),
        (ClientOp::SetIfAbsent(token), Ok(reply @ (Value::Okay | Value::Nil))) => {
            Done(Operation::SetIfAbsent(*token, Some(reply == Value::Okay)))
        }
        // `WATCH` also fails on writes that keep the value, so nil proves nothing about it.
        (ClientOp::Swap(..), Ok(Value::Nil)) => Refused,
        (ClientOp::Swap(seen, token), Ok(Value::Array(_))) => {
            Done(Operation::Swap(seen.clone(), *token, Some(true)))
        }
        (ClientOp::Append(token), Ok(Value::Int(length))) => appended(*token, length),
        (ClientOp::Append(token), Ok(Value::Array(replies))) => match replies.as_slice() {
            [Value::Int(one), Value::Int(other)] => {
                both(appended(*token, *one), appended(*token, *other))
            }
            replies => Invalid(format!("{replies:?}")),
        },
        (ClientOp::Delete, Ok(Value::Int(count))) => Done(Operation::Delete(Some(count > 0))),
        (_, Ok(value)) => Invalid(format!("{value:?}")),
        (_, Err(error)) => match error.code() {
            Some("CLUSTERDOWN" | "TRYAGAIN" | "MOVED" | "DISKFULL") => Refused,
            Some("CROSSSLOT") if key.starts_with(TWINS) => OpResult::CrossSlot,
            Some("UNCERTAIN") => Unknown,
            Some(code) => Invalid(format!("{code}: {error}")),
            None => return None,
        },
    })
}

/// Runs a compare-and-swap with `WATCH`, `GET` and `MULTI`. Returns nil on a conflict.
fn swap(
    connection: &mut Connection,
    key: &str,
    seen: &[Token],
    token: Token,
) -> RedisResult<Value> {
    cmd("WATCH").arg(key).exec(connection)?;
    let now: RedisResult<Option<Vec<u8>>> = cmd("GET").arg(key).query(connection);
    if now.as_ref().ok().and_then(|now| decode(now.as_deref()?)).as_deref() != Some(seen) {
        // A leftover watch would abort the next transaction.
        cmd("UNWATCH").exec(connection)?;
        return now.map(|_| Value::Nil);
    }
    redis::pipe().atomic().cmd("SET").arg(key).arg(encode(token)).query(connection)
}
