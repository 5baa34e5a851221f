//! What a client must know about a command, beyond that it has one prompt reply.
//!
//! It goes by names instead of the command table, because a URL may name any server.

use bytes::Bytes;

/// Returns whether a command begins with these words, in any case.
pub fn begins_with(command: &[Bytes], words: &[&str]) -> bool {
    let is_equal = |(word, argument): (&&str, &Bytes)| argument.eq_ignore_ascii_case(word.as_ref());
    command.len() >= words.len() && words.iter().zip(command).all(is_equal)
}

/// Returns whether a command begins with one of `names`, each of one or more words.
fn is_any(command: &[Bytes], names: &[&str]) -> bool {
    names.iter().any(|name| begins_with(command, &Vec::from_iter(name.split(' '))))
}

/// How a server answers a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Prompt,
    /// One reply, after any time.
    Blocking,
    /// One reply for each channel.
    PerChannel,
    /// Replies until the connection ends.
    Endless,
    /// The end of the connection, or an error.
    Close,
    /// An RDB file.
    Replication,
}

impl Answer {
    pub fn to(command: &[Bytes]) -> Self {
        let has_block_option = || {
            let mut options = command.iter().take_while(|it| !it.eq_ignore_ascii_case(b"streams"));
            options.any(|option| option.eq_ignore_ascii_case(b"block"))
        };
        let name = command.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match &name[..] {
            b"blpop" | b"brpop" | b"brpoplpush" | b"blmove" | b"blmpop" | b"bzpopmin"
            | b"bzpopmax" | b"bzmpop" | b"wait" | b"waitaof" => Self::Blocking,
            b"xread" | b"xreadgroup" | b"changes" if has_block_option() => Self::Blocking,
            b"unsubscribe" | b"punsubscribe" | b"sunsubscribe" => Self::PerChannel,
            b"subscribe" | b"psubscribe" | b"ssubscribe" | b"monitor" => Self::Endless,
            b"shutdown" => Self::Close,
            b"sync" | b"psync" => Self::Replication,
            _ => Self::Prompt,
        }
    }
}

/// Returns whether the command changes what later commands on its connection do.
pub fn has_lasting_effect(command: &[Bytes]) -> bool {
    is_any(command, &["auth", "hello", "select", "client tracking", "client reply"])
}

/// Returns whether the reply is a text of several lines, which needs no quotation.
pub fn has_text_reply(command: &[Bytes]) -> bool {
    const NAMES: [&str; 10] = [
        "info",
        "lolwut",
        "client info",
        "client list",
        "cluster info",
        "cluster nodes",
        "latency doctor",
        "latency graph",
        "memory doctor",
        "memory malloc-stats",
    ];
    is_any(command, &NAMES)
}

/// Returns whether a line may contain a password. Its quotation marks may be unbalanced.
pub fn may_have_password(line: &str) -> bool {
    const SIGNS: [&str; 7] =
        ["auth", "auth2", "setuser", "requirepass", "masterauth", "primaryauth", "password"];
    let mut words = line.split(|c: char| c.is_whitespace() || c == '"' || c == '\'');
    words.any(|word| SIGNS.iter().any(|sign| word.eq_ignore_ascii_case(sign)))
}
