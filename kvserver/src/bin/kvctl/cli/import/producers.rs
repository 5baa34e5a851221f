//! The commands that give a stream the messages that its source remembers for `XADD IDMP`.

use squall_rdb::Producers;

use super::Command;

/// It must not stop the import if the entry is gone, or if the cluster still remembers an earlier
/// message of that name.
const RECORD_MESSAGE: &str = "redis.pcall('XIDMPRECORD', KEYS[1], unpack(ARGV))";

pub fn record_message(key: &[u8], producer: &[u8], message: &[u8], id: &[u8]) -> Command {
    command!["EVAL", RECORD_MESSAGE, "1", key, producer, message, id]
}

/// For a stream that has its entries.
pub fn restore(key: &[u8], producers: &Producers) -> impl Iterator<Item = Command> {
    let [duration, size] = [producers.duration_s, producers.messages_max].map(|n| n.to_string());
    let settings = command!["XCFGSET", key, "IDMP-DURATION", duration, "IDMP-MAXSIZE", size];
    let records = producers.messages.iter().flat_map(move |(producer, messages)| {
        messages.iter().map(move |(message, id)| {
            let id = format!("{}-{}", id >> 64, *id as u64);
            record_message(key, producer, message, id.as_bytes())
        })
    });
    std::iter::once(settings).chain(records)
}
