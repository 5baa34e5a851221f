//! The cluster under test, which this program reaches through `kvctl`.

use super::programs;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const NODES: usize = 3;
/// A cluster starts slowly on a busy machine.
const START_TIMEOUT_S: &str = "60";

pub struct Cluster {
    kvctl: PathBuf,
    file: PathBuf,
    _own: Option<OwnNodes>,
}

/// Nodes that this program has started. Dropping them kills them, and then deletes their data.
struct OwnNodes {
    processes: Vec<Child>,
    folder: PathBuf,
}

impl Cluster {
    /// Waits until the cluster of a configuration file has a leader.
    pub fn running(file: &Path) -> Result<Self> {
        Self::new(file.to_owned(), None)
    }

    /// Starts local nodes on free ports, and waits for a leader.
    pub fn start() -> Result<Self> {
        let kvserver = programs::find("kvserver", "squall-kvserver")?;
        // Not by the tempfile crate, which would add a tenth to the build of `test_hook`.
        let folder = std::env::temp_dir().join(format!("squall-test-{:x}", fastrand::u64(..)));
        fs::create_dir(&folder).with_context(|| format!("creating {}", folder.display()))?;
        let mut own = OwnNodes { processes: Vec::new(), folder };
        let file = own.folder.join("cluster.conf");
        fs::write(&file, local_configuration()?)?;
        for id in 1..=NODES {
            let mut node = Command::new(&kvserver);
            node.args(["node", "--supervised", "--id", &id.to_string(), "-f"]).arg(&file);
            node.arg("--data-dir").arg(&own.folder).env("RUST_LOG", "error");
            // A supervised node exits when this pipe closes, even if this program is killed.
            node.stdin(Stdio::piped()).stdout(Stdio::null());
            // Ctrl-C must not stop the nodes before the load.
            node.process_group(0);
            own.processes.push(node.spawn().context("starting kvserver")?);
        }
        Self::new(file, Some(own))
    }

    fn new(file: PathBuf, own: Option<OwnNodes>) -> Result<Self> {
        let cluster = Self { kvctl: programs::find("kvctl", "squall-kvserver")?, file, _own: own };
        // A read waits for a leader. Unlike `status --wait`, it tolerates a node that is down.
        let mut read = cluster.kvctl("exec");
        let output = read.args(["--timeout", START_TIMEOUT_S, "EXISTS", "key"]).output()?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "the cluster does not answer: {}", message.trim());
        Ok(cluster)
    }

    /// Returns a `kvctl` command for this cluster that prints JSON.
    pub fn kvctl(&self, subcommand: &str) -> Command {
        let mut command = Command::new(&self.kvctl);
        command.arg("-f").arg(&self.file).args(["--json", subcommand]);
        command
    }

    /// Returns the `/status` of each member.
    pub fn status(&self) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(programs::json_of(&mut self.kvctl("status"))?)?)
    }
}

fn local_configuration() -> Result<String> {
    // Keeping all listeners open makes the ports distinct.
    let mut listeners = Vec::new();
    let mut text = String::new();
    for node in 0..NODES {
        text += &format!("node{node}ip=127.0.0.1\n");
        for key in ["port", "redisport", "adminport"] {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            text += &format!("node{node}{key}={}\n", listener.local_addr()?.port());
            listeners.push(listener);
        }
    }
    Ok(text)
}

impl Drop for OwnNodes {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
        if let Err(error) = fs::remove_dir_all(&self.folder) {
            eprintln!("cannot remove {}: {error}", self.folder.display());
        }
    }
}
