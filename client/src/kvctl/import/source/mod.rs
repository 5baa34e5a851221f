//! The Redis primary that an import follows: its address, and the errors of its connections.
//!
//! `control.rs` is the connection for commands, and `replica.rs` the one that receives the data.
//! `fence.rs` stops the source's writes.

mod control;
mod fence;
mod replica;

use std::io;
use std::time::Duration;

pub use control::Control;
pub use fence::Fence;
pub use replica::{Position, Replica, Resync};

/// A failure that a new connection may overcome.
#[derive(Debug, thiserror::Error)]
#[error("the connection to the source failed: {0}")]
pub struct Disconnected(io::Error);

impl Disconnected {
    fn closed() -> Self {
        Self(io::ErrorKind::UnexpectedEof.into())
    }
}

pub fn is_disconnection(error: &anyhow::Error) -> bool {
    error.is::<Disconnected>()
}

/// Turns the error reply to the command `name` into an error with advice.
fn refusal(name: &str, text: &str) -> anyhow::Error {
    let code = text.split(' ').next().unwrap_or_default();
    let advice = match code {
        "LOADING" | "BUSY" => return Disconnected(io::Error::other(text.to_owned())).into(),
        "NOAUTH" | "WRONGPASS" => "; check --user, and --password-file or REDISCLI_AUTH",
        "NOPERM" => "; the user needs +info +psync +replconf +client +config",
        _ if name == "PSYNC" => "; if it allows no replicas, import an RDB file",
        _ => "",
    };
    anyhow::anyhow!("the source refuses {name}: {}{advice}", text.trim_end_matches(['.', ' ']))
}

pub struct Endpoint<'a> {
    pub address: &'a str,
    pub user: Option<&'a str>,
    pub password: Option<String>,
    pub timeout: Duration,
}

impl Endpoint<'_> {
    fn auth_command(&self) -> Option<Vec<&str>> {
        match (self.user, self.password.as_deref()) {
            (None, None) => None,
            (None, Some(password)) => Some(vec!["AUTH", password]),
            // A user with `nopass` accepts any password.
            (Some(user), password) => Some(vec!["AUTH", user, password.unwrap_or_default()]),
        }
    }
}
