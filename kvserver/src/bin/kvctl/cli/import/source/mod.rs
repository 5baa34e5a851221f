//! The Redis primary that an import follows: its address, and the errors of its connections.
//!
//! `control.rs` is the connection for commands, and `replica.rs` the one that receives the data.
//! `scanner.rs` reads a source that allows no replicas. `fence.rs` stops the source's writes.

mod control;
mod fence;
mod replica;
mod scanner;

use std::io;
use std::time::Duration;

pub use control::Control;
pub use fence::Fence;
pub use replica::{Position, Replica, Resync};
pub use scanner::{Dump, Expiry, Scanner};

use crate::cli::remote::{Connection, LoginRefused, Remote};

/// A failure that a new connection may overcome.
#[derive(Debug, thiserror::Error)]
#[error("the connection to the source failed: {0}")]
pub struct Disconnected(io::Error);

impl Disconnected {
    fn closed() -> Self {
        Self(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Why the source cannot be followed as a replica.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoReplicas(pub String);

pub fn is_disconnection(error: &anyhow::Error) -> bool {
    error.is::<Disconnected>()
}

const LOGIN_ADVICE: &str = "; check --user, and --password-file or REDISCLI_AUTH";

/// Turns the error reply to the command `name` into an error with advice.
fn refusal(name: &str, text: &str) -> anyhow::Error {
    // The error for an unknown command quotes its arguments.
    let text = text.split(", with args").next().unwrap_or_default().trim_end_matches(['.', ' ']);
    let refused = format!("the source refuses {name}: {text}");
    let advice = match text.split(' ').next().unwrap_or_default() {
        "LOADING" | "BUSY" | "CLUSTERDOWN" | "TRYAGAIN" => {
            return Disconnected(io::Error::other(text.to_owned())).into();
        }
        "NOAUTH" => LOGIN_ADVICE,
        _ if matches!(name, "PSYNC" | "REPLCONF") => return NoReplicas(refused).into(),
        "NOPERM" => {
            "; the user needs +info +client +config, and +psync +replconf or ~* +@read +select"
        }
        _ => "",
    };
    anyhow::anyhow!("{refused}{advice}")
}

pub struct Endpoint {
    pub remote: Remote,
    pub timeout: Duration,
}

impl Endpoint {
    fn connect(&self) -> anyhow::Result<Connection> {
        self.remote.connect(self.timeout).map_err(|error| {
            let cause = error.root_cause().to_string();
            if error.is::<io::Error>() {
                Disconnected(io::Error::other(cause)).into()
            } else if error.is::<LoginRefused>() {
                anyhow::anyhow!("{}{LOGIN_ADVICE}", cause.trim_end_matches('.'))
            } else {
                error
            }
        })
    }
}
