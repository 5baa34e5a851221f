//! Reads and writes what a stream of Redis 8.6 and later remembers for `XADD IDMP`.

use std::io::Read;

use crate::encoder::{put_id, put_length, put_string};
use crate::input::Input;
use crate::{Error, StreamId};

/// The memory that a producer or a message takes here, besides its name.
const ITEM_BYTES: u64 = 64;

/// A message that became an entry: its idempotent id, and the entry's id.
pub type Message = (Vec<u8>, StreamId);

/// The recent messages of a stream's producers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Producers {
    /// `IDMP-DURATION`, in seconds.
    pub duration_s: u64,
    /// `IDMP-MAXSIZE`: how many messages of each producer are kept.
    pub messages_max: u64,
    /// Each producer's id with its messages, oldest first.
    pub messages: Vec<(Vec<u8>, Vec<Message>)>,
    /// How many messages were ever kept.
    pub added: u64,
    /// How many repeated messages were ever detected.
    pub duplicates: u64,
}

impl Default for Producers {
    /// Returns those of a new stream.
    fn default() -> Self {
        Self { duration_s: 100, messages_max: 100, messages: Vec::new(), added: 0, duplicates: 0 }
    }
}

impl Producers {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        for number in [self.duration_s, self.messages_max, self.messages.len() as u64] {
            put_length(out, number);
        }
        for (producer, messages) in &self.messages {
            put_string(out, producer);
            put_length(out, messages.len() as u64);
            for (name, id) in messages {
                put_string(out, name);
                put_id(out, *id);
            }
        }
        put_length(out, self.added);
        put_length(out, self.duplicates);
    }
}

impl<R: Read> Input<R> {
    /// Returns `None` if they are those of a new stream.
    pub fn read_producers(&mut self) -> Result<Option<Producers>, Error> {
        let (duration_s, messages_max) = (self.length()?, self.length()?);
        let mut bytes = 0;
        let mut name = |input: &mut Self| {
            let name = input.string()?;
            bytes += ITEM_BYTES + name.len() as u64;
            input.check_size(bytes).map(|_| name)
        };
        let mut messages = Vec::new();
        for _ in 0..self.length()? {
            let producer = name(self)?;
            let own = (0..self.length()?).map(|_| Ok((name(self)?, self.id()?)));
            messages.push((producer, own.collect::<Result<_, Error>>()?));
        }
        let (added, duplicates) = (self.length()?, self.length()?);
        let producers = Producers { duration_s, messages_max, messages, added, duplicates };
        Ok((producers != Producers::default()).then_some(producers))
    }
}
