//! Finds keys of a type that the target lacks, before anything is written there.

use anyhow::{Result, bail, ensure};
use squall_client::Reply;

use super::Unfit;
use super::node::Node;
use super::target::Target;
use crate::cli::output::Progress;
use crate::cli::replies::text;
use crate::cli::words::excerpt;

/// A type that only some servers have.
struct OptionalType {
    /// The reply to `TYPE`.
    name: &'static str,
    /// A server has the type if it has this command.
    command: &'static str,
    need: &'static str,
}

const TYPES: [OptionalType; 3] = [
    OptionalType { name: "array", command: "ARSET", need: "arrays need Redis 8.8" },
    OptionalType {
        name: "ReJSON-RL",
        command: "JSON.SET",
        need: "JSON documents need Redis 8, or a JSON module",
    },
    OptionalType {
        name: "MBbloom--",
        command: "BF.LOADCHUNK",
        need: "Bloom filters need Redis 8, or its Bloom module. That of Valkey has other hashes, \
               so the bits cannot be carried over",
    },
];

/// Fails with [`Unfit`] if the cluster has such a key. Passes if the target forbids `COMMAND`.
pub fn check(node: &mut Node, target: &mut Target, progress: &Progress) -> Result<()> {
    for OptionalType { name, command, need } in TYPES {
        let described = target.try_call(command!["COMMAND", "INFO", command])?;
        if !matches!(&described, Reply::Array(items) if !matches!(items[..], [Reply::Array(_)])) {
            continue;
        }
        for (database, _) in Vec::from_iter(node.info()?.keys_by_database()) {
            node.call(&["SELECT", &database.to_string()])?;
            let key = first_of_type(node, name, progress)?;
            node.call(&["SELECT", "0"])?;
            ensure!(
                key.is_none(),
                Unfit(format!(
                    "the target cannot take key {} of database {database}: {need}; \
                     `SCAN 0 TYPE {name}` finds such keys",
                    key.unwrap_or_default()
                ))
            );
        }
    }
    Ok(())
}

/// Returns the start of a key's name.
fn first_of_type(node: &mut Node, name: &str, progress: &Progress) -> Result<Option<String>> {
    let mut cursor = "0".to_owned();
    loop {
        progress.show(format_args!("searching for keys of the type {name}"))?;
        let page = node.call(&["SCAN", &cursor, "COUNT", "10000", "TYPE", name])?;
        let Reply::Array(page) = page else { bail!("the cluster's reply to SCAN is no array") };
        let [next, Reply::Array(keys)] = &page[..] else { bail!("SCAN has returned no keys") };
        if let Some(Reply::Bulk(key)) = keys.first() {
            return Ok(Some(excerpt(key)));
        }
        match text(next) {
            Some(next) if next != "0" => cursor = next,
            _ => return Ok(None),
        }
    }
}
