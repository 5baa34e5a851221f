//! The configuration file and the data directory: reads them, and creates them for a new cluster.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use squall_kvserver::config::{ClusterConfig, ConfigError, ConfigFile};

/// The number of nodes in a new configuration file.
const NODES_DEFAULT: usize = 3;

/// Where a cluster's configuration and data are.
pub struct Files {
    pub config: PathBuf,
    /// Each node uses a subdirectory.
    pub data: PathBuf,
}

/// What happens if the configuration file does not exist.
#[derive(Clone, Copy, PartialEq)]
pub enum IfMissing {
    /// Writes one for a cluster on this machine.
    Write,
    Fail,
}

impl Files {
    /// Keeps a forgotten `-f` from opening a node's data with a new file, which would have other
    /// addresses and no password.
    pub fn refuse_data_without_config(&self) -> Result<(), ConfigError> {
        let is_node =
            |entry: std::fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(b"node-");
        let has_nodes = self.data.read_dir().is_ok_and(|entries| entries.flatten().any(is_node));
        if self.config.exists() || !has_nodes {
            return Ok(());
        }
        Err(self.invalid(format!(
            "no such file, although {} has the data of nodes; name their configuration with -f",
            self.data.display()
        )))
    }

    /// Reads the configuration. `nodes` is the option `-n`.
    pub fn load(&self, nodes: Option<usize>, missing: IfMissing) -> anyhow::Result<ConfigFile> {
        let name = self.config.display();
        if self.config.try_exists().is_ok_and(|exists| !exists) {
            if missing == IfMissing::Fail {
                let problem = format!(
                    "cannot read the configuration: no such file; correct the name, or create a \
                     local cluster with `kvserver -f {name} -n {NODES_DEFAULT}`"
                );
                return Err(self.invalid(problem).into());
            }
            self.write_config(nodes.unwrap_or(NODES_DEFAULT))?;
            log::info!("wrote {name}");
        }
        let config = ConfigFile::load(&self.config)?;
        let count = config.cluster.nodes.len();
        if let Some(nodes) = nodes.filter(|nodes| *nodes != count) {
            log::warn!(
                "-n {nodes} has no effect: {name} exists, and its number of nodes is {count}"
            );
        }
        Ok(config)
    }

    fn write_config(&self, nodes: usize) -> Result<(), ConfigError> {
        if let Some(dir) = self.config.parent() {
            create_private_dir(dir)
                .map_err(|source| ConfigError::Write { path: self.config.clone(), source })?;
        }
        ClusterConfig::write_default(&self.config, nodes).map(drop)
    }

    fn invalid(&self, problem: String) -> ConfigError {
        ConfigError::Invalid { path: self.config.clone(), line: None, key: None, problem }
    }
}

/// Creates a directory with its parents, and syncs each new name: a node syncs only the last one.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    // The parent of a bare file name is empty.
    let dir = std::path::absolute(Path::new(".").join(dir))?;
    let new = Vec::from_iter(dir.ancestors().take_while(|dir| !dir.exists()));
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    for parent in new.into_iter().filter_map(Path::parent) {
        match std::fs::File::open(parent) {
            // A directory may be writable without being readable.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            parent => parent?.sync_all()?,
        }
    }
    Ok(())
}
