//! The operator's key, from a file or the environment. No message repeats any part of it.

use std::path::{Path, PathBuf};
use std::{env, fmt, io};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};

use crate::text;

const VARIABLE: &str = "SQUALL_BACKUP_KEY";
const KEY_BYTES: usize = 32;

/// A secret of 32 bytes, written as hex or base64.
#[derive(Clone)]
pub struct Key(pub(super) [u8; KEY_BYTES]);

/// Why there is no key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum KeyError {
    #[error("cannot read the key file {}: {cause}", path.display())]
    Unreadable { path: PathBuf, cause: io::Error },
    #[error(
        "{origin} holds no key: a key is 32 bytes in hex or base64, as `openssl rand -hex 32` \
         writes it"
    )]
    Malformed { origin: String },
    #[error("the name of the key file looks like a key: put the key in a file, or in {VARIABLE}")]
    KeyAsPath,
}

impl Key {
    /// Reads a file that holds the key and nothing else.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn from_file(path: &Path) -> Result<Self, KeyError> {
        let text = text::read(path).map_err(|cause| match path.to_str().and_then(Self::parse) {
            Some(_) => KeyError::KeyAsPath,
            None => KeyError::Unreadable { path: path.into(), cause },
        })?;
        Self::parse(&text).ok_or_else(|| KeyError::Malformed { origin: path.display().to_string() })
    }

    /// Reads `SQUALL_BACKUP_KEY`, if it is set.
    ///
    /// # Errors
    /// [`KeyError::Malformed`], also if it is empty: a script that failed to fetch the key must not
    /// turn encryption off.
    pub fn from_environment() -> Result<Option<Self>, KeyError> {
        let Some(value) = env::var_os(VARIABLE) else { return Ok(None) };
        let key = value.to_str().and_then(Self::parse);
        key.map(Some).ok_or_else(|| KeyError::Malformed { origin: VARIABLE.into() })
    }

    fn parse(text: &str) -> Option<Self> {
        let text = text::unquote(text.trim_start_matches('\u{feff}'));
        let bytes = if text.len() == 2 * KEY_BYTES {
            let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
            let pairs = text.as_bytes().chunks_exact(2);
            pairs.map(|pair| Some(digit(pair[0])? << 4 | digit(pair[1])?)).collect::<Option<_>>()?
        } else {
            let text = text.trim_end_matches('=');
            STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text)).ok()?
        };
        bytes.try_into().ok().map(Self)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").finish_non_exhaustive()
    }
}
