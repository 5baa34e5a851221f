//! Parses the options that several commands share: expiries, and lists with a count.

use anyhow::{Context, Result, bail};
use bytes::Bytes;

use crate::cli::import::expiry::{hold, unix_ms};
use crate::cli::import::words::{MALFORMED, keyword, number};

/// The meaning of an expiry's number. Redis sends relative times before 7.0.
#[derive(Clone, Copy)]
pub enum TimeUnit {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

impl TimeUnit {
    /// Returns the Unix time in milliseconds that `amount` means.
    pub fn to_unix_ms(self, amount: &[u8]) -> Result<u64> {
        let amount: i64 = number(amount)?;
        let amount_ms = match self {
            Self::Seconds | Self::UnixSeconds => amount.saturating_mul(1000),
            Self::Milliseconds | Self::UnixMilliseconds => amount,
        };
        let base_ms = match self {
            Self::Seconds | Self::Milliseconds => unix_ms(),
            Self::UnixSeconds | Self::UnixMilliseconds => 0,
        };
        Ok(base_ms.saturating_add_signed(amount_ms))
    }

    /// Returns the held Unix time in milliseconds, as a command's argument.
    pub fn to_held(self, amount: &[u8]) -> Result<Bytes> {
        Ok(hold(self.to_unix_ms(amount)?).to_string().into())
    }
}

/// What a write does to the expiry of its key or field.
pub enum Expiry {
    Remove,
    Keep,
    At { held_ms: Bytes },
}

impl Expiry {
    /// Reads the options of `SET`, `MSETEX` or `HSETEX`, and drops the conditions among them.
    pub fn parse(options: &[Bytes]) -> Result<Self> {
        let at = |unit: TimeUnit, amount: Option<&Bytes>| -> Result<Self> {
            Ok(Self::At { held_ms: unit.to_held(amount.context(MALFORMED)?)? })
        };
        let mut expiry = Self::Remove;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            match &*keyword(option) {
                "EX" => expiry = at(TimeUnit::Seconds, options.next())?,
                "PX" => expiry = at(TimeUnit::Milliseconds, options.next())?,
                "EXAT" => expiry = at(TimeUnit::UnixSeconds, options.next())?,
                "PXAT" => expiry = at(TimeUnit::UnixMilliseconds, options.next())?,
                "KEEPTTL" => expiry = Self::Keep,
                "IFEQ" | "IFNE" | "IFDEQ" | "IFDNE" => {
                    let _compared_value = options.next();
                }
                "NX" | "XX" | "FNX" | "FXX" | "GET" => {}
                _ => bail!(MALFORMED),
            }
        }
        Ok(expiry)
    }

    /// Returns it as options of `SET` or `HSETEX`.
    pub fn words(&self) -> Vec<Bytes> {
        match self {
            Self::Remove => Vec::new(),
            Self::Keep => command!["KEEPTTL"],
            Self::At { held_ms } => command!["PXAT", held_ms],
        }
    }
}

/// A list that starts with the number of its items, each of `WORDS` words.
pub struct Counted<'a, const WORDS: usize> {
    pub items: &'a [[Bytes; WORDS]],
    /// The arguments before and after the list.
    pub options: Vec<Bytes>,
}

impl<'a, const WORDS: usize> Counted<'a, WORDS> {
    /// Parses `count item... [option...]`.
    pub fn at_start(args: &'a [Bytes]) -> Result<Self> {
        let (count, rest) = args.split_first().context(MALFORMED)?;
        let words = WORDS.saturating_mul(number(count)?);
        let (list, options) = rest.split_at_checked(words).context(MALFORMED)?;
        let (items, _) = list.as_chunks();
        Ok(Self { items, options: options.to_vec() })
    }

    /// Parses `[option...] NAME count item... [option...]`.
    pub fn after(name: &str, args: &'a [Bytes]) -> Result<Self> {
        let at = args.iter().position(|word| keyword(word) == name).context(MALFORMED)?;
        let Self { items, options: trailing } = Self::at_start(&args[at + 1..])?;
        Ok(Self { items, options: [&args[..at], &trailing].concat() })
    }
}
