//! The benchmark's own network, and slow links from it to further network namespaces.
//!
//! It must not change the host's network. A link needs no netem, which some kernels lack.

use crate::process::{Running, command_under};
use crate::program::compile_c;
use crate::servers::Host;
use anyhow::{Context, Result, bail, ensure};
use nix::sched::{CloneFlags, unshare};
use std::ffi::OsString;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// Large packets keep the link's share of the processors small.
const MTU: u32 = 65_000;
const QUEUE_PACKETS: u32 = 10_000;

/// Moves this process into a new network, with only loopback. It must not have started a thread.
pub fn leave_host_network() -> Result<()> {
    let own = fs::metadata("/proc/self")?;
    if own.uid() != 0 {
        unshare(CloneFlags::CLONE_NEWUSER).context("creating a user namespace")?;
        fs::write("/proc/self/uid_map", format!("0 {} 1", own.uid()))?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/gid_map", format!("0 {} 1", own.gid()))?;
    }
    unshare(CloneFlags::CLONE_NEWNET).context("creating a network namespace")?;
    ip(&[], "link set lo up")
}

fn ip(launcher: &[OsString], words: &str) -> Result<()> {
    let output = command_under(launcher, "ip".as_ref()).args(words.split(' ')).output();
    let output = output.context("starting ip, of iproute2")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip {words}: {}", error.trim());
    Ok(())
}

/// Connects this process's network to a new one, until it is dropped.
pub struct Link {
    pub here: Ipv4Addr,
    pub there: Host,
    pub running: Running,
}

impl Link {
    /// `number` chooses the device and the addresses. The link and all programs at its other end
    /// start after the words of `launcher`.
    pub fn start(
        number: u8,
        round_trip: Duration,
        launcher: &[OsString],
        disk: &Path,
    ) -> Result<Self> {
        let folder = tempfile::tempdir_in(disk)?;
        let program = compile_c(folder.path(), "link", include_str!("link.c"))?;
        let (device, delay_ns) = (format!("link{number}"), round_trip.as_nanos() / 2);
        let mut command = command_under(launcher, &program);
        let running = Running::start(command.arg(&device).arg(delay_ns.to_string()))?;
        if running.stdout.recv().is_err() {
            bail!("cannot create the link: {}", running.last_message());
        }
        let enter = ["nsenter".into(), format!("--net=/proc/{}/ns/net", running.child.id()).into()];
        let [here, there] = [1, 2].map(|host| Ipv4Addr::new(10, 0, number, host));
        let there = Host { ip: there, launcher: [launcher, &enter].concat() };
        ip(&enter, "link set lo up")?;
        for (launcher, address) in [(&[][..], here), (&enter, there.ip)] {
            ip(launcher, &format!("address add {address}/24 dev {device}"))?;
            ip(launcher, &format!("link set {device} mtu {MTU} txqueuelen {QUEUE_PACKETS} up"))?;
        }
        Ok(Self { here, there, running })
    }
}
