//! Imports the settings and users of a `redis.conf` or an ACL file.
//!
//! `directives.rs` reads the files. `keys.rs` and `users.rs` turn them into a `plan.rs`, and try
//! its commands in a scratch store. This file applies the plan. No message has a password.

mod directives;
mod keys;
mod plan;
mod users;

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};

pub use self::directives::is_settings_file;
pub use self::plan::Effect;
use self::plan::{Outcome, Plan};
use super::expiry::unix_ms;
use super::memory::Memory;
use super::target::Target;
use super::{Cluster, Unusable, metrics};
use crate::cli::output::Progress;
use squall_client::config::NodeConfig;
use squall_client::limits::MAXMEMORY_OVERHEAD_BYTES;
use squall_client::{Reply, RespClient};

pub fn run(
    path: &Path,
    cluster: &Cluster,
    target: &Target,
    progress: &Progress,
    effect: Effect,
) -> Result<()> {
    let settings = &cluster.config.settings;
    let level = metrics::feature_level(cluster)?;
    let store = &mut *cluster.server.scratch_store(level, settings.limits(), unix_ms())?;
    let used_bytes = Memory::of(target)?.used_bytes + MAXMEMORY_OVERHEAD_BYTES;
    let mut prepare = || -> Result<Plan> {
        let directives = directives::read(path)?;
        let mut plan = Plan::default();
        keys::plan(&directives, used_bytes, store, &mut plan)?;
        users::plan(&directives, cluster.password(), store, &mut plan)?;
        Ok(plan)
    };
    let mut plan = prepare().context(Unusable)?;
    progress.check_interrupted().context(Unusable)?;
    if effect == Effect::Apply {
        // Before the users change, which may take `CONFIG` from the one that kvctl logs in as.
        set_at_nodes(cluster, &mut plan);
        if !plan.commands.is_empty() {
            target.execute(&plan.commands)?;
        }
    }
    plan.report(progress, effect);
    Ok(())
}

/// A node that is down or refuses a value does not fail the import: the report names it.
fn set_at_nodes(cluster: &Cluster, plan: &mut Plan) {
    let settings = std::mem::take(&mut plan.node_settings);
    let members = if settings.is_empty() { Vec::new() } else { cluster.members() };
    let connect = |node: &NodeConfig| (node.id, cluster.connect(node, cluster.timeout));
    let mut nodes = Vec::from_iter(members.iter().map(connect));
    for (directive, value) in settings {
        let mut failures = Vec::new();
        for (id, client) in &mut nodes {
            if let Err(error) = config_set(client, &directive.key, &value) {
                failures.push(format!("node {id} has not accepted it: {error}"));
            }
        }
        if failures.len() == nodes.len() {
            plan.remove(&directive, Outcome::Nodes);
        }
        failures.into_iter().for_each(|failure| plan.add(&directive, Outcome::Open, failure));
    }
}

fn config_set(client: &mut Result<RespClient>, key: &str, value: &str) -> Result<()> {
    let client = client.as_mut().map_err(|error| anyhow!("{error:#}"))?;
    match client.call(&[b"CONFIG", b"SET", key.as_bytes(), value.as_bytes()])? {
        Reply::Error(text) => bail!("{text}"),
        _ => Ok(()),
    }
}
