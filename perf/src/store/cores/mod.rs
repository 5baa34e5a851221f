//! The experiments of `store_bench --cores`: what more cores give a store that was never split.
//!
//! `rate.rs` measures that on this machine. `serial.rs` finds the bound for any machine.

mod rate;
mod serial;

use super::contender::{Id, Server};
use super::partitions::Results;
use super::plan::{READ, Scope};
use super::session::{Session, WAIT};
use crate::cluster::{Cluster, Load, Spec, WRITE};
use crate::servers::Options;
use anyhow::{Context, Result};

/// The names for `--only`, in the order of measurement.
pub const KEYS: [&str; 2] = ["serial", "rate"];
/// The servers that either experiment uses.
pub const SERVERS: [Server; 5] =
    [Server::Squall, Server::SquallAlone, Server::Redis, Server::Redis8, Server::Valkey9];

const CLIENTS: u32 = 256;
const LOADS: [(&str, Load); 4] = [
    ("SET", Load { clients: CLIENTS, ..WRITE }),
    ("GET", Load { clients: CLIENTS, ..READ }),
    ("SET, 16 at once", Load { clients: CLIENTS, pipeline: 16, ..WRITE }),
    ("GET, 16 at once", Load { clients: CLIENTS, pipeline: 16, ..READ }),
];

pub fn run(session: &Session, cores: u16, results: &mut Results) -> Result<()> {
    let [serial, rate] = KEYS.map(|key| session.arguments.wants(key, Scope::Quick));
    if serial {
        serial::run(session, results)?;
    }
    if rate {
        rate::run(session, cores, results)?;
    }
    Ok(())
}

/// Starts a server with the keys of the loads. Returns `None` if it is not installed or not wanted.
fn start(session: &Session, server: Server, options: Options) -> Result<Option<Cluster>> {
    let found = session.available.iter().find(|(id, _)| *id == Id::This(server));
    let Some((_, program)) = found else { return Ok(None) };
    let options = Options { followers: server.followers(), ..options };
    let disk = &session.arguments.disk;
    let spec = Spec { kind: server.kind(), program, disk, partitions: 1, options, wait: WAIT };
    let mut cluster = Cluster::start(spec).context(server.label())?;
    cluster.fill(&session.programs, WRITE)?;
    Ok(Some(cluster))
}
