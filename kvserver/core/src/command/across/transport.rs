//! Runs a command on copies of values from several partitions, at the client's node. `fetch` reads
//! the values, and `place` stores each result with the command's own keyspace event.

use alloc::collections::BTreeMap;

use squall_api::features::CROSS_PARTITION;
use squall_script::Engine;

use super::composite::{Located, Setup};
use crate::command::keyspace::sort;
use crate::command::prelude::*;
use crate::command::{Call, Context, Footprint, Internal, Spec};
use crate::store::Store;

/// The events with which a command sets its destination, and removes a key.
struct Events {
    set: Event,
    removed: Event,
}

impl Events {
    /// Returns `None` for a write that does not run on copies.
    fn of(command: &'static str) -> Option<Self> {
        let set = match command {
            "rename" | "renamenx" => return Some(Self::of_move("rename_from", "rename_to")),
            "move" => return Some(Self::of_move("move_from", "move_to")),
            "copy" => Event::generic("copy_to"),
            "bitop" => Event::string("set"),
            "pfmerge" => Event::string("pfadd"),
            "sort" => Event::of(Type::List, "sortstore"),
            "sdiffstore" | "sinterstore" | "sunionstore" => Event::of(Type::Set, command),
            "georadius" | "georadiusbymember" => Event::of(Type::SortedSet, "georadiusstore"),
            "geosearchstore" | "zdiffstore" | "zinterstore" | "zrangestore" | "zunionstore" => {
                Event::of(Type::SortedSet, command)
            }
            _ => return None,
        };
        Some(Self { set, removed: Event::DEL })
    }

    fn of_move(from: &'static str, to: &'static str) -> Self {
        Self { set: Event::generic(to), removed: Event::generic(from) }
    }
}

pub(super) fn runs_on_copies(call: &Call) -> bool {
    call.is_query() || Events::of(call.spec.name).is_some()
}

fn too_large(bytes_max: u64) -> Frame {
    error!(
        "ERR the command would copy more than {bytes_max} bytes between partitions; give its keys \
         one hash tag, or raise value_bytes_max"
    )
}

/// `fetch key [bytes-max]` replies with a travelling record; without a size, with a stub of it.
pub fn fetch(args: &[Bytes]) -> Parsed<impl Query> {
    let bytes_max = args.get(2).map(count).transpose()?;
    Ok(move |db: Reader| {
        let Some(record) = db.record(&args[1]) else { return Ok(Frame::Nil) };
        let Some(bytes_max) = bytes_max else { return Ok(Frame::bulk(Store::TRAVELLING_STUB)) };
        let bytes = record.bytes() as usize;
        ensure!(bytes <= bytes_max, too_large(bytes_max as u64));
        Ok(Frame::Bulk(offload_if(bytes >= LONG_BYTES, || record.to_travelling()).into()))
    })
}

/// `place key command [record]` sets a key to a travelling record, or removes it.
pub fn place(args: &[Bytes]) -> Parsed<impl Update> {
    let events =
        Spec::named(&args[2]).and_then(|spec| Events::of(spec.name)).ok_or(SYNTAX_ERROR)?;
    Ok(move |db: &mut Writer| {
        match args.get(3) {
            Some(record) => {
                db.store.set_travelling(&args[1], record, events.set).ok_or(SYNTAX_ERROR)?
            }
            None => _ = db.store.delete(&args[1], db.now_ms, events.removed),
        }
        Ok(Frame::OK)
    })
}

impl Call {
    /// Returns the read that [`Call::copied_key`] recognizes.
    pub fn record_of_source(key: &[u8]) -> Call {
        fetch_of(key, None)
    }

    /// Returns the key whose value has gone into another partition, if this call records one.
    pub fn copied_key(&self) -> Option<&Bytes> {
        (self.is_internal(Internal::Fetch) && self.args.len() == 2).then(|| &self.args[1])
    }

    /// Returns the client's command for which this call stands in a log.
    pub fn origin(&self) -> &'static Spec {
        let placed = self.is_internal(Internal::Place).then(|| Spec::named(&self.args[2]));
        placed.flatten().unwrap_or(self.spec)
    }
}

/// Returns a `fetch` for each key that a call names.
pub(super) fn fetches(call: &Call, database: u8, bytes_max: u64) -> Vec<Located> {
    let databases = Footprint::of([call], database).databases.iter();
    let named = databases.flat_map(|index| call.keys().map(move |key| (index, &key[..])));
    let mut sizes = BTreeMap::from_iter(named.map(|key| (key, None)));
    sizes.extend(call.value_keys().map(|key| ((database, key), Some(bytes_max))));
    sizes.into_iter().map(|((index, key), size)| (index, fetch_of(key, size))).collect()
}

/// Returns the calls that record a write's sources in their logs; see [`Call::copied_key`].
pub(super) fn source_records(call: &Call, database: u8) -> impl Iterator<Item = Located> {
    call.value_keys().map(move |key| (database, Call::record_of_source(key)))
}

fn fetch_of(key: &[u8], bytes_max: Option<u64>) -> Call {
    let size = bytes_max.map(|bytes| bytes.to_string().into());
    Call::internal(Internal::Fetch, [Bytes::copy_from_slice(key)].into_iter().chain(size))
}

/// A private store with the copies for one command.
pub(super) struct Copies<'a> {
    store: Store,
    setup: &'a Setup,
    /// What has travelled so far.
    bytes: u64,
}

impl<'a> Copies<'a> {
    pub fn new(setup: &'a Setup) -> Self {
        let mut store = Store::at_level(setup.hash_key, CROSS_PARTITION);
        store.settings = setup.settings;
        Self { store, setup, bytes: 0 }
    }

    /// Takes the replies to `fetches`.
    pub fn add(&mut self, fetches: &[Located], replies: Vec<Frame>) -> Parsed<()> {
        for ((database, fetch), reply) in paced(fetches).zip(replies) {
            ensure!(!reply.is_error(), reply);
            let Frame::Bulk(record) = reply else { continue };
            self.bytes += record.len() as u64;
            ensure!(
                self.bytes <= self.setup.copied_bytes_max,
                too_large(self.setup.copied_bytes_max)
            );
            self.store.select((*database).into());
            let set = || self.store.set_travelling(&fetch.args[1], &record, Event::NEW);
            offload_if(record.len() >= LONG_BYTES, set).ok_or(SYNTAX_ERROR)?;
        }
        Ok(())
    }

    /// Returns a `fetch` for each key that the patterns of a `SORT` name, once its own key is here.
    pub fn further_fetches(&mut self, call: &Call, database: u8) -> Parsed<Vec<Located>> {
        let unsorted = Call::of("sort_ro", &[call.args[1].clone(), "BY".into(), "nosort".into()]);
        let (Frame::Array(elements), _) = self.run(&unsorted, database) else {
            return Ok(Vec::new());
        };
        let bytes_max = self.setup.copied_bytes_max;
        let keys = sort::named_keys(&call.args, &elements, bytes_max)
            .ok_or_else(|| too_large(bytes_max))?;
        Ok(keys.iter().map(|key| (database, fetch_of(key, Some(bytes_max)))).collect())
    }

    /// Returns the reply to a call, and a `place` for each key that it has changed.
    pub fn run(&mut self, call: &Call, database: u8) -> (Frame, Vec<Located>) {
        let &Setup { time_ms: now_ms, value_bytes_max, protocol, .. } = self.setup;
        let (store, engine) = (&mut self.store, &mut Engine::default());
        store.discard_output();
        store.select(database.into());
        let mut db = Writer::new(store, engine, &Context { now_ms, value_bytes_max }, 0);
        // The Lock has decided whether it may write.
        (db.protocol, db.piece_seeds) = (protocol, Some(db.random));
        let reply = call.run(&mut db);

        let places = store.changes.iter().filter_map(|change| {
            let key = change.key()?;
            let record = store.database(change.database.into()).stored(key);
            let record =
                record.map(|it| offload_if(it.bytes() >= LONG_BYTES as u64, || it.to_travelling()));
            let head = [Bytes::copy_from_slice(key), call.spec.name.into()].into_iter();
            Some((
                change.database,
                Call::internal(Internal::Place, head.chain(record.map(Bytes::from))),
            ))
        });
        (reply, places.collect())
    }
}
