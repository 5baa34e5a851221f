//! Writes the configuration with which one of two sites takes over: the old file, with a new
//! cluster id and the other site as the standby. `recover.rs` calls it.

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
}

/// A new configuration file, which is removed unless the recovery succeeds.
pub struct NewFile {
    pub path: PathBuf,
    pub is_kept: bool,
}

impl Takeover {
    /// Plans a cluster with its voters at the site of `node`. Returns `None` if `file` does not
    /// have two sites, or describes that cluster already.
    pub fn plan(file: &ConfigFile, node: u64, old_id: u128) -> Result<Option<Self>> {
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
        Ok(Some(Self { cluster_id, standby_site: standby.to_owned() }))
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
        let Self { cluster_id, standby_site } = self;
        let is_replaced = |line: &str| {
            let key = line.split('=').next().unwrap_or_default().trim().trim_matches(['"', '\'']);
            matches!(key, "cluster_id" | "standby_site")
        };
        let mut new =
            format!("cluster_id=\"{cluster_id:032x}\"\nstandby_site=\"{standby_site}\"\n");
        let lines = old.trim_start_matches('\u{feff}').split_inclusive('\n');
        new.extend(lines.filter(|line| !is_replaced(line)));
        new
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_kept {
            let _ = fs::remove_file(&self.path);
        }
    }
}
