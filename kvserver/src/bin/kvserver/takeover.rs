//! Writes the configuration with which one of two sites takes over: the old file, with a new
//! cluster id, the other site as the standby, and only the members. `recover.rs` calls it.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use squall_kvserver::config::ConfigFile;

use crate::successor;

/// The values that the new file has in place of the old ones.
pub struct Takeover {
    cluster_id: u128,
    standby_site: String,
    /// The nodes of the file that are no members.
    strangers: Vec<u64>,
}

/// A new configuration file, which is removed unless the recovery succeeds.
pub struct NewFile {
    pub path: PathBuf,
    pub is_kept: bool,
}

impl Takeover {
    /// Plans a cluster with its voters at the site of `node`. Returns `None` if `file` does not
    /// have two sites, or describes that cluster already.
    pub fn plan(
        file: &ConfigFile,
        node: u64,
        old_id: u128,
        strangers: Vec<u64>,
    ) -> Result<Option<Self>> {
        let ConfigFile { cluster, server, .. } = file;
        let Some(active) = file.site_of(node) else { return Ok(None) };
        let others = Vec::from_iter(file.sites().into_iter().filter(|site| *site != active));
        let [standby] = others[..] else { return Ok(None) };
        let mut cluster_id = cluster.settings.cluster_id;
        if cluster.settings.cluster_id_is_derived || cluster_id == old_id {
            let mut random = [0; 16];
            getrandom::fill(&mut random)
                .map_err(|error| anyhow!("cannot draw a cluster id: {error}"))?;
            cluster_id = successor::cluster_id(old_id, u128::from_be_bytes(random));
        } else if server.standby_site.as_deref() != Some(active) {
            return Ok(None);
        } else if successor::is_successor_id(old_id, cluster_id) {
            bail!(
                "the file is from a recovery at site {standby}, so this one would make a second \
                 cluster with the same id; to return site {active} as the standby, start its nodes \
                 without data, and run `kvctl site add {active}`"
            );
        }
        Ok(Some(Self { cluster_id, standby_site: standby.to_owned(), strangers }))
    }

    /// Writes the new file, by default beside the old one: its paths may be relative.
    pub fn write(&self, old: &Path, new: Option<&Path>) -> Result<NewFile> {
        let extension = old.extension().map_or("conf".into(), |text| text.to_string_lossy());
        let path = new
            .map_or_else(|| old.with_extension(format!("recovered.{extension}")), Path::to_owned);
        let unreadable = || format!("cannot read {}", old.display());
        let text = self.apply(&fs::read_to_string(old).with_context(unreadable)?);
        // It may have the password.
        let mode = fs::metadata(old).with_context(unreadable)?.permissions().mode();
        let name = path.display().to_string();
        let mut out = match OpenOptions::new().write(true).create_new(true).mode(mode).open(&path) {
            Ok(out) => out,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => bail!(
                "{name} is never overwritten; if it is from an interrupted recovery, name it with \
                 -f, and otherwise move it"
            ),
            Err(error) => bail!("cannot create {name}: {error}; name a place with --new-config"),
        };
        let file = NewFile { path, is_kept: false };
        let written = out.write_all(text.as_bytes()).and_then(|()| out.sync_all());
        written.with_context(|| format!("cannot write {name}"))?;
        Ok(file)
    }

    /// The new lines come first, and have quotes, so they suit TOML too.
    fn apply(&self, old: &str) -> String {
        let Self { cluster_id, standby_site, strangers } = self;
        let mut new =
            format!("cluster_id=\"{cluster_id:032x}\"\nstandby_site=\"{standby_site}\"\n");
        let lines = Vec::from_iter(old.trim_start_matches('\u{feff}').split_inclusive('\n'));
        // In TOML each section but the first is a node's table. Other files have one section.
        let is_header = |line: &str| line.trim_start().starts_with("[[");
        let mut id = 0;
        for section in lines.chunk_by(|_, next| !is_header(next)) {
            let is_table = is_header(section[0]);
            let stated_id = section.iter().find_map(|line| number_of(line, "id"));
            id = stated_id.unwrap_or(id + u64::from(is_table));
            for line in section {
                let (key, _) = split(line);
                let owner = if is_table { Some(id) } else { node_of(key) };
                if owner.is_some_and(|owner| strangers.contains(&owner)) {
                    new += "# ";
                } else if is_header(line) && stated_id.is_none() && !strangers.is_empty() {
                    new += &format!("[[node]]\nid = {id}\n");
                    continue;
                } else if matches!(key, "cluster_id" | "standby_site") {
                    continue;
                }
                new += line;
            }
        }
        new
    }
}

/// Returns a line's key and value, without quotes.
fn split(line: &str) -> (&str, &str) {
    let (key, value) = line.split_once('=').unwrap_or((line, ""));
    let value = value.split('#').next().unwrap_or_default();
    (key.trim().trim_matches(['"', '\'']), value.trim().trim_matches(['"', '\'']))
}

fn number_of(line: &str, key: &str) -> Option<u64> {
    Some(split(line)).filter(|(own, _)| *own == key)?.1.parse().ok()
}

/// Returns the id of the node of a key such as `node3port`.
fn node_of(key: &str) -> Option<u64> {
    let digits = key.strip_prefix("node")?.split(|it: char| !it.is_ascii_digit()).next()?;
    digits.parse::<u64>().ok()?.checked_add(1)
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_kept {
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_file_omits_the_strangers_in_both_forms() {
        let lines =
            |at| format!("node{at}ip=10.0.0.{at}\nnode{at}port=1\nnode{at}site=s{}\n", at % 2);
        let table = |at| format!("[[node]]\nip = '10.0.0.{at}'\nport = 1\nsite = 's{}'\n", at % 2);
        let takeover = Takeover { cluster_id: 7, standby_site: "s0".into(), strangers: vec![2, 3] };
        let dir = tempfile::tempdir().unwrap();
        let nodes = [0, 1, 2, 3, 4];
        for (name, text) in [("a.conf", nodes.map(lines)), ("a.toml", nodes.map(table))] {
            let path = dir.path().join(name);
            fs::write(&path, takeover.apply(&text.concat())).unwrap();
            let nodes = ConfigFile::load(&path).unwrap().cluster.nodes;
            let found = Vec::from_iter(nodes.iter().map(|it| format!("{} {}", it.id, it.ip)));
            assert_eq!(found, ["1 10.0.0.0", "4 10.0.0.3", "5 10.0.0.4"], "{name}");
        }
    }
}
