//! Lets a producer repeat an `XADD` without adding a second entry: the options `IDMP` and
//! `IDMPAUTO`, and the commands `XCFGSET` and `XIDMPRECORD`.

use alloc::borrow::Cow;

use twox_hash::XxHash3_128;

use super::id::parse_id;
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::{Id, Message, Producers, Retention};

/// `IDMP producer message` or `IDMPAUTO producer`
#[derive(Clone, Copy)]
pub struct Idempotence<'a> {
    producer: &'a [u8],
    /// `None` if the fields identify the message.
    name: Option<&'a [u8]>,
}

impl<'a> Idempotence<'a> {
    /// A keyword without its values is not an option.
    pub fn is_next(options: &Options) -> bool {
        match options.rest() {
            [option, _, rest @ ..] => {
                is(option, "IDMPAUTO") || (is(option, "IDMP") && !rest.is_empty())
            }
            _ => false,
        }
    }

    pub fn take(options: &mut Options<'a>) -> Parsed<Self> {
        let option = &*keyword(options.value()?);
        let producer = options.value()?;
        ensure!(
            !producer.is_empty(),
            "ERR syntax error, {option} requires a non-empty producer ID"
        );
        let name = if option == "IDMP" { Some(&**options.value()?) } else { None };
        ensure!(name != Some(b""), "ERR syntax error, IDMP requires a non-empty idempotent ID");
        Ok(Self { producer, name })
    }

    pub fn identify(self, fields: &[Bytes]) -> Identity<'a> {
        let name = self.name.map_or_else(|| content_hash(fields).to_vec().into(), Cow::from);
        Identity { producer: self.producer, name }
    }
}

/// Hashes pairs of a name and a value. Their order does not count, as in Redis.
fn content_hash(fields: &[Bytes]) -> [u8; 16] {
    let hash_pair = |[name, value]: &[Bytes; 2]| {
        let hashes = [name, value].map(|part| XxHash3_128::oneshot(part).to_le_bytes());
        XxHash3_128::oneshot(hashes.as_flattened())
    };
    let (pairs, _) = fields.as_chunks();
    pairs.iter().map(hash_pair).fold(0, u128::wrapping_add).to_le_bytes()
}

/// What tells a message from all others in its stream.
pub struct Identity<'a> {
    producer: &'a [u8],
    name: Cow<'a, [u8]>,
}

impl Identity<'_> {
    fn message(&self) -> Message<'_> {
        Message { producer: self.producer, name: &self.name }
    }

    fn find(&self, stream: &Stream, unix_ms: u64) -> Option<Id> {
        stream.producers()?.find(self.message(), unix_ms)
    }

    /// Returns the id of the entry if the stream has had the message before.
    pub fn count_repeat(&self, db: &mut Writer, key: &[u8]) -> Parsed<Option<Id>> {
        let unix_ms = db.store.to_unix_ms(db.now_ms);
        db.edit(key, "xidmprecord", |stream: &mut Stream| {
            let id = self.find(stream, unix_ms)?;
            let producers = stream.producers_mut();
            producers.duplicates = producers.duplicates.saturating_add(1);
            Some(id)
        })
    }

    pub fn remember(&self, stream: &mut Stream, id: Id, unix_ms: u64) {
        stream.purge_producers(unix_ms);
        let producers = stream.producers_mut();
        producers.added = producers.added.saturating_add(1);
        producers.remember(self.message(), id, unix_ms.max(id.ms()), unix_ms);
    }
}

/// Returns the fields of `XINFO STREAM` about producers.
pub fn describe_producers(db: Reader, stream: &Stream) -> [(&'static str, Frame); 6] {
    let unused = Producers::default();
    let producers = stream.producers().unwrap_or(&unused);
    let (producer_count, messages) = producers.counts(db.store.to_unix_ms(db.now_ms));
    db.store.work.add_elements(producer_count);
    [
        ("idmp-duration", producers.retention().seconds.into()),
        ("idmp-maxsize", producers.retention().messages_max.into()),
        ("pids-tracked", producer_count.into()),
        ("iids-tracked", messages.into()),
        ("iids-added", producers.added.into()),
        ("iids-duplicates", producers.duplicates.into()),
    ]
}

/// Parses the options of `XCFGSET`, and applies them to `old`.
fn parse_retention(args: &[Bytes], old: Retention) -> Parsed<Retention> {
    ensure!(!args.is_empty(), "ERR At least one parameter must be specified");
    let mut seconds = None;
    let mut messages_max = None;
    let mut options = Options(args);
    while let Some(option) = options.keyword() {
        let option = &*option;
        let (setting, max, unit) = match option {
            "IDMP-DURATION" => (&mut seconds, Retention::MAX.seconds as i64, "seconds"),
            "IDMP-MAXSIZE" => (&mut messages_max, Retention::MAX.messages_max as i64, "entries"),
            _ => return Err(SYNTAX_ERROR),
        };
        let value = options.value()?;
        ensure!(setting.is_none(), "ERR {option} specified multiple times");
        let value = integer(value)?;
        ensure!((1..=max).contains(&value), "ERR {option} must be between 1 and {max} {unit}");
        *setting = Some(value as u64);
    }
    Ok(Retention {
        seconds: seconds.unwrap_or(old.seconds),
        messages_max: messages_max.map_or(old.messages_max, |max| max as usize),
    })
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`
pub fn xcfgset(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        ensure!(db.read().record(&args[1]).is_some(), NO_SUCH_KEY);
        db.edit(&args[1], "xcfgset", |stream: &mut Stream| {
            let old = stream.producers().map(Producers::retention).unwrap_or_default();
            let new = parse_retention(&args[2..], old)?;
            if new != old {
                stream.producers_mut().set_retention(new);
            }
            Ok(Frame::OK)
        })?
    })
}

/// `XIDMPRECORD key producer message id`
pub fn xidmprecord(args: &[Bytes]) -> Parsed<impl Update> {
    let id = parse_id(&args[4])?;
    ensure!(!args[2].is_empty(), "ERR producer ID must be non-empty");
    ensure!(!args[3].is_empty(), "ERR idempotent ID must be non-empty");
    let identity = Identity { producer: &args[2], name: Cow::Borrowed(&args[3]) };
    Ok(move |db: &mut Writer| {
        ensure!(db.read().record(&args[1]).is_some(), NO_SUCH_KEY);
        let unix_ms = db.store.to_unix_ms(db.now_ms);
        db.edit(&args[1], "xidmprecord", |stream: &mut Stream| {
            ensure!(stream.get(id).is_some(), "ERR No such message in stream");
            match identity.find(stream, unix_ms) {
                Some(earlier) => ensure!(
                    earlier == id,
                    "ERR IID already exists for this producer with a different stream ID"
                ),
                None => identity.remember(stream, id, unix_ms),
            }
            Ok(Frame::OK)
        })?
    })
}
