//! Generates a commented configuration file.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::keys::ALIASES;
use super::raw::Format;
use super::settings::{NUMBERS, Number};
use super::{ClusterConfig, ConfigError, DEFAULT_CLUSTER_PORT, DEFAULT_SENTINEL_PORT, NodeConfig};

/// The start of a file, as TOML.
const HEAD: &str = r#"# A Squall cluster. All nodes read the same file; restart them after a change.
# `kvserver check-config` checks it. Sizes and times take units, such as "2gb" and "500ms".

# Identifies the cluster. Never change it: nodes refuse data with another id.
cluster_id = "{id}"

# The clients' password. Without one, only this machine may connect.
# password = "…"
# Or a file that has it, relative to this one.
# password_file = "password"

# These encrypt all connections: the node's certificate for its address, its private key, and the
# certificate of the CA that signed those of all nodes. PEM files, relative to this file.
# tls_certificate = "node.pem"
# tls_key = "node.key"
# tls_ca_certificate = "ca.pem"

# The directory in which each node writes its audit log: logins, refusals, flushes and changes.
# audit_dir = "audit"

# The address to bind to, if it is not the node's own, as in a container.
# listen = "0.0.0.0"

# The name by which Sentinel clients request this cluster.
# sentinel_name = "mymaster"

# What a follower calls itself in INFO. `replica` is for clients that have the addresses of all
# nodes and expect one master, such as GLIDE. Every node takes writes either way.
# follower_role = "master"

# How a leader confirms its leadership for a read. `quorum` takes one round of heartbeats for all
# waiting reads. `lease` skips the round and is faster, but relies on clocks that keep running: do
# not use it on virtual machines that are paused or migrated.
# read_mode = "quorum"

"#;

impl ClusterConfig {
    /// Writes and returns the configuration of a new local cluster with a random id. The extension
    /// of `path` selects the form. All settings appear with their defaults, commented out.
    ///
    /// # Errors
    /// [`ConfigError`] if `nodes` is out of range, or the file exists or cannot be written. An
    /// existing file never changes, even if two processes race.
    ///
    /// # Blocking
    /// Until the file is on disk.
    pub fn write_default(path: &Path, nodes: usize) -> Result<Self, ConfigError> {
        let failed = |source| ConfigError::Write { path: path.to_owned(), source };
        let mut random = [0; 16];
        getrandom::fill(&mut random)
            .map_err(|error| failed(io::Error::other(error.to_string())))?;
        let config = Self::default_cluster(nodes, u128::from_le_bytes(random))?;
        let text = config.render(Format::of(path));
        write_new(path, &text, config.settings.cluster_id as u64).map_err(failed)?;
        Ok(config)
    }

    fn render(&self, format: Format) -> String {
        let (equals, quote) = match format {
            Format::Toml => (" = ", "\""),
            Format::Lines => ("=", ""),
        };
        let head = HEAD.replace("{id}", &as_uuid(self.settings.cluster_id));
        let mut text = head.replace(" = ", equals).replace('"', quote);
        for Number { name, default, meaning, .. } in NUMBERS {
            text += &format!("#{}\n# {name}{equals}{default}\n\n", meaning.join("\n#"));
        }
        text += "# Earlier releases know only these old keys; use them while any node runs one:\n";
        for (old, new) in ALIASES {
            text += &format!("#   {old} for {new}\n");
        }
        text += "\n# The nodes: an address, and the ports for peers, Redis clients and metrics.\n";
        text +=
            "# Clients find a live node through the Sentinel port or the cluster port. Both are\n";
        text += "# optional, and releases below feature level 6 do not accept their keys.\n";
        for (index, node) in self.nodes.iter().enumerate() {
            text += &render_node(index, node, format);
        }
        text
    }
}

fn as_uuid(id: u128) -> String {
    let digits = format!("{id:032x}");
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}

fn render_node(index: usize, node: &NodeConfig, format: Format) -> String {
    let NodeConfig { ip, rpc_port, redis_port, admin_port, .. } = node;
    let sentinel_port = usize::from(DEFAULT_SENTINEL_PORT) + index;
    let cluster_port = usize::from(DEFAULT_CLUSTER_PORT) + index;
    match format {
        Format::Toml => format!(
            "[[node]]\nip = \"{ip}\"\nport = {rpc_port}\n\
             redis_port = {redis_port}\nadmin_port = {admin_port}\n\
             sentinel_port = {sentinel_port}\ncluster_port = {cluster_port}\n\n"
        ),
        Format::Lines => format!(
            "node{index}ip={ip}\nnode{index}port={rpc_port}\n\
             node{index}redisport={redis_port}\nnode{index}adminport={admin_port}\n\
             node{index}sentinelport={sentinel_port}\nnode{index}clusterport={cluster_port}\n"
        ),
    }
}

/// Creates a file atomically, and fails if it exists. `unique` names the temporary file.
fn write_new(path: &Path, text: &str, unique: u64) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{unique:016x}.tmp"));
    let temporary = Path::new(&temporary);
    // Unlike a rename, a link cannot replace a file that another process just wrote.
    let linked = write_private(temporary, text).and_then(|()| fs::hard_link(temporary, path));
    let _ = fs::remove_file(temporary);
    linked?;
    let directory =
        path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::File::open(directory)?.sync_all()
}

/// Writes and syncs a file that only its owner may read, because a password may be added to it.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ConfigFile;

    #[test]
    fn generated_file_parses_in_both_forms() {
        let config = ClusterConfig::default_cluster(3, 0x1234).unwrap();
        for name in ["test.conf", "test.toml"] {
            let text = config.render(Format::of(Path::new(name)));
            let read = ClusterConfig::parse(Path::new(name), &text).unwrap();
            assert_eq!(read.nodes, config.nodes, "{text}");
            assert_eq!(read.settings.cluster_id, 0x1234);
            let last =
                &ConfigFile::check(Path::new(name), text.as_bytes()).unwrap().server.nodes[&3];
            assert_eq!((last.sentinel_port, last.cluster_port), (Some(26381), Some(7581)));
        }
    }

    #[test]
    fn each_setting_that_is_commented_out_can_be_commented_in() {
        let config = ClusterConfig::default_cluster(1, 1).unwrap();
        for name in ["test.conf", "test.toml"] {
            let text = config.render(Format::of(Path::new(name)));
            let commented_in = |line: &str| match line.strip_prefix("# ") {
                Some(setting)
                    if setting.split(['=', ' ']).next().is_some_and(|key| {
                        key == "password"
                            || key == "listen"
                            || key == "read_mode"
                            || NUMBERS.iter().any(|number| number.name == key)
                    }) =>
                {
                    format!("{setting}\n")
                }
                _ => format!("{line}\n"),
            };
            let text: String = text.lines().map(commented_in).collect();
            let read = ClusterConfig::parse(Path::new(name), &text).unwrap();
            assert!(read.settings.password.is_some() && read.settings.listen.is_some());
        }
    }

    #[test]
    fn a_file_that_exists_is_not_touched() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("test.conf");
        let written = ClusterConfig::write_default(&path, 3).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(
            ClusterConfig::load(&path).unwrap().settings.cluster_id,
            written.settings.cluster_id
        );
        let error = ClusterConfig::write_default(&path, 5).unwrap_err();
        let ConfigError::Write { source, .. } = error else { panic!("{error}") };
        assert_eq!(source.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "no temporary file is left");
        let other = ClusterConfig::write_default(&directory.path().join("other.toml"), 1).unwrap();
        assert_ne!(other.settings.cluster_id, written.settings.cluster_id);
    }
}
