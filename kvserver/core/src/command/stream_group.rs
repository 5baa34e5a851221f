//! The commands of the consumer groups of streams, and `XINFO`.

use squall_raft_core::planted::{PlantedBug, planted};

use super::Blocking;
use super::collection::TOO_LARGE;
use super::list::or_all;
use super::prelude::*;
use super::put_back;
use super::stream::{Found, Read, bound, id, interval};
use crate::store::types::Stream;
use crate::store::types::stream::{Group, Id, Pending};

const NO_STREAM: Frame = Frame::error(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);
const DOLLAR_IN_GROUP: Frame = Frame::error(
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of \
     this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would \
     just return an empty result set.",
);

fn group<'a>(stream: &'a Stream, key: &[u8], name: &[u8], context: &str) -> Parsed<&'a Group> {
    stream.group(name).ok_or_else(|| {
        error!("NOGROUP No such key '{}' or consumer group '{}'{context}", text(key), text(name))
    })
}

/// Finds the group of a subcommand of `XGROUP` or `XINFO`.
fn named_group<'a>(stream: &'a Stream, args: &[Bytes]) -> Parsed<&'a Group> {
    let (key, name) = (text(&args[2]), text(&args[3]));
    let missing = || error!("NOGROUP No such consumer group '{name}' for key name '{key}'");
    stream.group(&args[3]).ok_or_else(missing)
}

fn subcommand_syntax(args: &[Bytes]) -> Frame {
    let (subcommand, command) = (text(&args[1]), &*keyword(&args[0]));
    error!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} \
         HELP."
    )
}

/// Runs a subcommand of `XGROUP` on a stream that must exist.
fn administer(
    args: &[Bytes],
    event: &'static str,
    change: impl FnOnce(&mut Stream, u64) -> Outcome,
) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let now_ms = db.now_ms;
        db.read().record(&args[2]).ok_or(NO_STREAM)?;
        db.edit(&args[2], event, |stream| change(stream, now_ms))?
    })
}

/// `XGROUP CREATE` and `XGROUP SETID`.
pub fn position(args: &[Bytes], creates: bool) -> Parsed<impl Update> {
    let (mut makes_stream, mut entries_read, mut options) = (false, -1, Options(&args[5..]));
    while let Some(option) = options.keyword() {
        match &*option {
            "MKSTREAM" if creates => makes_stream = true,
            "ENTRIESREAD" if !options.0.is_empty() => entries_read = options.integer()?,
            _ => return Err(subcommand_syntax(args)),
        }
        ensure!(entries_read >= -1, "ERR value for ENTRIESREAD must be positive or -1");
    }
    Ok(move |db: &mut Writer| {
        ensure!(makes_stream || db.read().record(&args[2]).is_some(), NO_STREAM);
        let event = if creates { "xgroup-create" } else { "xgroup-setid" };
        db.edit(&args[2], event, |stream: &mut Stream| {
            if !creates {
                named_group(stream, args)?;
            }
            let last_id = match &*args[4] {
                b"$" => stream.counters().last_id,
                b"-" | b"+" if !creates => bound(&args[4], false)?,
                _ => id(&args[4])?,
            };
            ensure!(
                !creates || stream.group(&args[3]).is_none(),
                "BUSYGROUP Consumer Group name already exists"
            );
            let group = stream.group_mut(&args[3]);
            (group.last_id, group.entries_read) = (last_id, entries_read.try_into().ok());
            Ok(Frame::OK)
        })?
    })
}

pub fn destroy(args: &[Bytes]) -> Parsed<impl Update> {
    administer(args, "xgroup-destroy", |stream, _| Ok(stream.remove_group(&args[3]).into()))
}

pub fn createconsumer(args: &[Bytes]) -> Parsed<impl Update> {
    administer(args, "xgroup-createconsumer", |stream, now_ms| {
        let exists = named_group(stream, args)?.consumers().contains_key(&*args[4]);
        Ok((!exists && stream.group_mut(&args[3]).touch(&args[4], now_ms)).into())
    })
}

pub fn delconsumer(args: &[Bytes]) -> Parsed<impl Update> {
    administer(args, "xgroup-delconsumer", |stream, _| {
        let exists = named_group(stream, args)?.consumers().contains_key(&*args[4]);
        Ok(if exists { stream.group_mut(&args[3]).remove_consumer(&args[4]) } else { 0 }.into())
    })
}

/// Changes a stream, and publishes the event if its group `name` gains a consumer.
fn consume<R>(
    db: &mut Writer,
    key: &[u8],
    name: &[u8],
    event: &'static str,
    change: impl FnOnce(&mut Stream) -> R,
) -> Parsed<R> {
    let consumers = |stream: &Stream| stream.group(name).map(|group| group.consumers().len());
    let (before, result, after) =
        db.edit(key, event, |stream| (consumers(stream), change(stream), consumers(stream)))?;
    if after > before {
        db.store.notify(key, Event::of(Type::Stream, "xgroup-createconsumer"));
    }
    Ok(result)
}

/// Delivers the entries that the group has not read. Without any it changes nothing, as in Redis
/// 7.0: a client that keeps waiting would wake itself.
fn deliver_new(stream: &mut Stream, read: &Read, now_ms: u64) -> Option<Frame> {
    let (name, consumer) = (&read.names[0], &read.names[1]);
    let Group { last_id, entries_read, .. } = *stream.group(name)?;
    let (ids, entries): (Vec<Id>, Vec<Frame>) =
        stream.after(last_id).take(read.count).map(|entry| (entry.id, entry.into())).unzip();
    let entries_read = paced(&ids).fold(entries_read, |read, id| stream.count_read(read, *id));
    let (last_id, group) = (*ids.last()?, stream.group_mut(name));
    group.last_id = if planted(PlantedBug::GroupStopsAtFirstEntry) { ids[0] } else { last_id };
    group.entries_read = entries_read;
    group.touch(consumer, now_ms);
    for id in paced(ids).filter(|_| !read.is_unacknowledged) {
        group.assign(Pending { id, delivered_ms: now_ms, deliveries: 1, consumer });
    }
    Some(Frame::Array(entries))
}

/// Delivers the consumer's pending entries again.
fn deliver_pending(stream: &mut Stream, read: &Read, after: Id, now_ms: u64) -> Frame {
    let (name, consumer) = (&read.names[0], &read.names[1]);
    stream.group_mut(name).touch(consumer, now_ms);
    let pending = stream.group_mut(name).pending_in(after..=Id::MAX, Some(consumer));
    let pending = pending.filter(|pending| pending.id > after);
    let pending: Vec<_> = pending
        .take(read.count)
        .map(|pending| (pending.id, pending.deliveries.saturating_add(1)))
        .collect();
    Frame::array(paced(pending).map(|(id, deliveries)| {
        let Some(entry) = stream.get(id).map(Frame::from) else {
            return array![id, Frame::NilArray];
        };
        stream.group_mut(name).assign(Pending { id, delivered_ms: now_ms, deliveries, consumer });
        entry
    }))
}

/// Estimates by how much a read lets its group grow.
fn read_growth_bytes(stream: &Stream, group: &Group, read: &Read, wants_new: bool) -> usize {
    let consumer = &read.names[1];
    if !wants_new {
        return group.growth_bytes(consumer, 0);
    }
    match group.last_id.next().map_or(0, |next| stream.len() - stream.count_below(next)) {
        0 => 0,
        _ if read.is_unacknowledged => group.growth_bytes(consumer, 0),
        unread => group.growth_bytes(consumer, unread.min(read.count)),
    }
}

pub fn xreadgroup(args: &[Bytes]) -> Parsed<impl Update> {
    let read = Read::parse(args)?;
    let name = &read.names[0];
    Ok(move |db: &mut Writer| {
        let (is_woken, now_ms) = (matches!(db.blocking, Blocking::Woken(_)), db.now_ms);
        let (mut wanted, mut added_bytes) = (Vec::new(), 0_usize);
        for (key, after) in read.keys.iter().zip(read.ids).filter(|(key, _)| db.tries(key)) {
            if is_woken {
                let stream = db.read().find::<Stream>(key).ok().flatten();
                let stream =
                    stream.ok_or(Frame::error("UNBLOCKED the stream key no longer exists"))?;
                ensure!(
                    stream.group(name).is_some(),
                    "NOGROUP the consumer group this client was blocked on no longer exists"
                );
            }
            let stream = db.read().get(key)?;
            let group = group(&stream, key, name, " in XREADGROUP with GROUP option")?;
            let bytes = read_growth_bytes(&stream, group, &read, after == ">");
            added_bytes = added_bytes.saturating_add(bytes);
            ensure!(after != "$", DOLLAR_IN_GROUP);
            wanted.push((key, (after != ">").then(|| id(after)).transpose()?));
        }
        db.check_reserve(added_bytes)?;
        let mut found = Found::default();
        for (key, after) in wanted {
            // An error would lose what is delivered already.
            if found.is_excessive(db.read()) {
                break;
            }
            let last_id = |stream: &Stream| stream.group(name).map(|group| group.last_id);
            let (before, entries, last) = consume(db, key, name, "xreadgroup", |stream| {
                let before = last_id(stream);
                let entries = match after {
                    Some(after) => Some(deliver_pending(stream, &read, after, now_ms)),
                    None => deliver_new(stream, &read, now_ms),
                };
                (before, entries, last_id(stream))
            })?;
            if let Some((before, last)) = before.zip(last).filter(|(before, last)| before < last) {
                put_back::note_read(db, &read, key, [before, last]);
            }
            found.add(entries.map(|entries| (key.into(), entries)));
        }
        if found.is_empty() {
            db.wait(args, read.keys, Type::Stream, read.timeout_ms);
        }
        Ok(found.reply(db.protocol))
    })
}

pub fn xack(args: &[Bytes]) -> Parsed<impl Update> {
    super::collection::edit(&args[1], "xack", |stream: &mut Stream| {
        let Some(group) = stream.group(&args[2]) else { return Ok(Frame::Integer(0)) };
        let mut ids: Vec<Id> = args[3..].iter().map(id).collect::<Parsed<_>>()?;
        ids.retain(|id| group.pending(*id).is_some());
        Ok(ids.iter().filter(|id| stream.group_mut(&args[2]).acknowledge(**id)).count().into())
    })
}

pub fn xpending(args: &[Bytes]) -> Parsed<impl Query> {
    ensure!(matches!(args.len(), 3 | 6..=9), SYNTAX_ERROR);
    let (mut options, mut page) = (Options(&args[3..]), None);
    let idle_ms_min = if options.flag("IDLE") { options.integer()?.max(0) as u64 } else { 0 };
    if args.len() > 3 {
        let range = options.values(3)?;
        page = Some((integer(&range[2])?.max(0) as usize, interval(&range[0], &range[1])?));
    }
    Ok(move |db: Reader| {
        let stream = db.get::<Stream>(&args[1])?;
        let group = group(&stream, &args[1], &args[2], "")?;
        if let Some((count, ids)) = page {
            let idle_ms = |pending: &Pending| db.now_ms.saturating_sub(pending.delivered_ms);
            let found = group
                .pending_in(ids, options.0.first().map(|name| &**name))
                .filter(|pending| idle_ms(pending) >= idle_ms_min);
            return Ok(Frame::array(found.take(count).map(|pending| {
                array![pending.id, pending.consumer, idle_ms(&pending), pending.deliveries]
            })));
        }
        let Some((first, last)) = group.pending_bounds() else {
            return Ok(array![0_i64, Frame::Nil, Frame::Nil, Frame::NilArray]);
        };
        let owners = group.consumers().iter().filter(|(_, consumer)| consumer.pending_len() > 0);
        let owners =
            owners.map(|(name, consumer)| array![&**name, consumer.pending_len().to_string()]);
        Ok(array![group.pending_len(), first, last, Frame::array(owners)])
    })
}

/// What `XCLAIM` and `XAUTOCLAIM` do with each entry.
#[derive(Default)]
struct Claim<'a> {
    args: &'a [Bytes],
    now_ms: u64,
    idle_ms_min: u64,
    delivered_ms: Option<u64>,
    deliveries: Option<u64>,
    is_forced: bool,
    just_id: bool,
    claimed: Vec<Frame>,
    deleted: Vec<Frame>,
}

impl<'a> Claim<'a> {
    fn new(args: &'a [Bytes]) -> Parsed<Self> {
        let idle_ms = parse_integer(&args[4]).ok_or_else(|| {
            error!("ERR Invalid min-idle-time argument for {}", &*keyword(&args[0]))
        })?;
        Ok(Self { args, idle_ms_min: idle_ms.max(0) as u64, ..Self::default() })
    }

    /// Refuses to claim these entries if that takes too much memory. They may repeat.
    fn check(&self, db: &Writer, ids: &[Id]) -> Parsed<()> {
        let (key, name, consumer) = (&self.args[1], &self.args[2], &self.args[3]);
        let Ok(stream) = db.read().get::<Stream>(key) else { return Ok(()) };
        let Some(group) = stream.group(name) else { return Ok(()) };
        let (mut grown, mut reply_bytes) = (0, 0);
        for entry in paced(ids).filter_map(|id| stream.get(*id)) {
            let owner = group.pending(entry.id).map(|pending| pending.consumer);
            grown +=
                usize::from(owner.map_or(self.is_forced, |owner| owner.len() < consumer.len()));
            reply_bytes += if self.just_id { 0 } else { entry.bytes() };
        }
        ensure!(!db.read().is_excessive(reply_bytes.saturating_sub(stream.bytes())), TOO_LARGE);
        db.check_reserve(if ids.is_empty() { 0 } else { group.growth_bytes(consumer, grown) })
    }

    fn take(&mut self, stream: &mut Stream, id: Id) {
        let (name, consumer) = (&self.args[2], &self.args[3]);
        let Some(entry) = stream.get(id) else {
            return self.deleted.extend(stream.group_mut(name).acknowledge(id).then(|| id.into()));
        };
        let is_idle = |since_ms| self.now_ms.saturating_sub(since_ms) >= self.idle_ms_min;
        let deliveries = match stream.group(name).and_then(|group| group.pending(id)) {
            Some(pending) if is_idle(pending.delivered_ms) => pending.deliveries,
            None if self.is_forced => 1,
            _ => return,
        };
        self.claimed.push(if self.just_id { id.into() } else { entry.into() });
        let deliveries =
            self.deliveries.unwrap_or(deliveries.saturating_add((!self.just_id).into()));
        let delivered_ms = self.delivered_ms.unwrap_or(u64::MAX).min(self.now_ms);
        let group = stream.group_mut(name);
        group.touch(consumer, self.now_ms);
        group.assign(Pending { id, delivered_ms, deliveries, consumer });
    }
}

pub fn xclaim(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let group_id = group(&*db.read().get(&args[1])?, &args[1], &args[2], "")?.last_id;
        let (mut claim, mut last_id) = (Claim { now_ms: db.now_ms, ..Claim::new(args)? }, Id::MIN);
        let ids: Vec<Id> = args[5..].iter().map_while(|argument| id(argument).ok()).collect();
        let mut options = Options(&args[5 + ids.len()..]);
        while let Ok(option) = options.value() {
            let (word, has_value) = (&*keyword(option), !options.0.is_empty());
            let invalid = |_| error!("ERR Invalid {word} option argument for XCLAIM");
            let mut number = || options.integer().map_err(invalid);
            match (word, has_value) {
                ("FORCE", _) => claim.is_forced = true,
                ("JUSTID", _) => claim.just_id = true,
                ("IDLE", true) => claim.delivered_ms = db.now_ms.checked_sub(number()? as u64),
                ("TIME", true) => {
                    claim.delivered_ms =
                        number()?.saturating_add(db.store.skew_ms()).try_into().ok()
                }
                ("RETRYCOUNT", true) => claim.deliveries = number()?.try_into().ok(),
                ("LASTID", true) => last_id = id(options.value()?)?,
                _ => return Err(error!("ERR Unrecognized XCLAIM option '{}'", text(option))),
            }
        }
        claim.check(db, &ids)?;
        consume(db, &args[1], &args[2], "xclaim", |stream| {
            if last_id > group_id {
                stream.group_mut(&args[2]).last_id = last_id;
            }
            ids.into_iter().for_each(|id| claim.take(stream, id));
            Frame::Array(claim.claimed)
        })
    })
}

pub fn xautoclaim(args: &[Bytes]) -> Parsed<impl Update> {
    /// Pending entries that are inspected for each one that may be claimed.
    const ATTEMPTS: usize = 10;
    let (mut claim, start) = (Claim::new(args)?, bound(&args[5], false)?);
    let (mut count, mut options) = (100, Options(&args[6..]));
    while let Some(option) = options.keyword() {
        match &*option {
            "COUNT" => count = parse_integer(options.value()?).unwrap_or(0),
            "JUSTID" => claim.just_id = true,
            _ => return Err(SYNTAX_ERROR),
        }
        ensure!((1..=i64::MAX / 16).contains(&count), "ERR COUNT must be > 0");
    }
    Ok(move |db: &mut Writer| {
        claim.now_ms = db.now_ms;
        let count = count as usize;
        let candidates = |stream: &Stream| {
            let pending = stream.group(&args[2])?.pending_in(start..=Id::MAX, None);
            Some(Vec::from_iter(pending.take(count * ATTEMPTS + 1).map(|pending| pending.id)))
        };
        let ids = db.read().get::<Stream>(&args[1]).ok().and_then(|stream| candidates(&stream));
        let ids = ids.unwrap_or_default();
        claim.check(db, &ids)?;
        consume(db, &args[1], &args[2], "xclaim", |stream| {
            group(stream, &args[1], &args[2], "")?;
            let mut next = Id::MIN;
            for (inspected, id) in paced(ids).enumerate() {
                if inspected == count * ATTEMPTS
                    || claim.claimed.len() + claim.deleted.len() == count
                {
                    next = id;
                    break;
                }
                claim.take(stream, id);
            }
            Ok(array![next, Frame::Array(claim.claimed), Frame::Array(claim.deleted)])
        })?
    })
}

fn progress(stream: &Stream, group: &Group) -> [(&'static str, Frame); 3] {
    [
        ("last-delivered-id", group.last_id.into()),
        ("entries-read", group.entries_read.into()),
        ("lag", stream.lag(group).into()),
    ]
}

pub fn info_groups(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let stream = db.find::<Stream>(&args[2])?.ok_or(NO_SUCH_KEY)?;
        Ok(Frame::array(stream.groups().map(|(name, group)| {
            let sizes = [
                ("name", name.into()),
                ("consumers", group.consumers().len().into()),
                ("pending", group.pending_len().into()),
            ];
            Frame::fields(sizes.into_iter().chain(progress(&stream, group)))
        })))
    })
}

pub fn info_consumers(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let stream = db.find::<Stream>(&args[2])?.ok_or(NO_SUCH_KEY)?;
        Ok(Frame::array(named_group(&stream, args)?.consumers().iter().map(|(name, consumer)| {
            let idle_ms = db.now_ms.saturating_sub(consumer.seen_ms);
            Frame::fields([
                ("name", Frame::bulk(name)),
                ("pending", consumer.pending_len().into()),
                ("idle", idle_ms.into()),
            ])
        })))
    })
}

pub fn info_stream(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let stream = db.find::<Stream>(&args[2])?.ok_or(NO_SUCH_KEY)?;
        let count = match &args[3..] {
            [] => None,
            [full] if is(full, "FULL") => Some(10),
            [full, option, count] if is(full, "FULL") && is(option, "COUNT") => {
                Some(integer(count)?.try_into().map_or(10, or_all))
            }
            _ => return Err(subcommand_syntax(args)),
        };
        let counters = stream.counters();
        let nodes = stream.len().div_ceil(db.setting(Setting::StreamNodeEntries).max(1));
        let mut fields = vec![
            ("length", stream.len().into()),
            ("radix-tree-keys", nodes.into()),
            ("radix-tree-nodes", (nodes + 1).into()),
            ("last-generated-id", counters.last_id.into()),
            ("max-deleted-entry-id", counters.max_deleted_id.into()),
            ("entries-added", counters.entries_added.into()),
            ("recorded-first-entry-id", stream.first().map_or(Id::MIN, |first| first.id).into()),
        ];
        match count {
            None => fields.extend([
                ("groups", stream.groups().len().into()),
                ("first-entry", stream.first().into()),
                ("last-entry", stream.last().into()),
            ]),
            Some(count) => {
                let groups = stream.groups().map(|named| describe_group(db, &stream, named, count));
                fields.push(("entries", Frame::array(stream.after(Id::MIN).take(count))));
                fields.push(("groups", Frame::array(groups)));
            }
        }
        Ok(Frame::fields(fields))
    })
}

fn describe_group(
    db: Reader,
    stream: &Stream,
    (name, group): (&[u8], &Group),
    count: usize,
) -> Frame {
    let pending = |of: Option<&[u8]>| {
        Frame::array(group.pending_in(Id::MIN..=Id::MAX, of).take(count).map(
            |Pending { id, delivered_ms, deliveries, consumer }| {
                let time_ms = db.store.to_unix_ms(delivered_ms);
                if of.is_some() {
                    array![id, time_ms, deliveries]
                } else {
                    array![id, consumer, time_ms, deliveries]
                }
            },
        ))
    };
    let consumers = group.consumers().iter().map(|(name, consumer)| {
        Frame::fields([
            ("name", Frame::bulk(name)),
            ("seen-time", db.store.to_unix_ms(consumer.seen_ms).into()),
            ("pel-count", consumer.pending_len().into()),
            ("pending", pending(Some(name))),
        ])
    });
    let details = [
        ("pel-count", group.pending_len().into()),
        ("pending", pending(None)),
        ("consumers", Frame::array(consumers)),
    ];
    Frame::fields([("name", name.into())].into_iter().chain(progress(stream, group)).chain(details))
}
