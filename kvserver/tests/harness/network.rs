//! A private network whose links a test can cut in each direction.
//!
//! Each node has a network namespace, connected to a bridge in the namespace of the test's thread.
//! The namespaces are anonymous, so the kernel removes them even if the test crashes.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::process::Command;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};

pub struct Network {
    /// The thread's original namespace.
    home: File,
    /// The namespace with the bridge.
    hub: File,
    /// Indexed by node id minus 1.
    nodes: Vec<File>,
}

impl Network {
    /// Creates the network and moves this thread into it until the drop. Prints the reason and
    /// returns `None` if that is not possible.
    pub fn enter(nodes: u64) -> Option<Network> {
        if Command::new("ip").arg("-V").output().is_err() {
            squall_test_support::skip!("ip is not installed (Debian package iproute2)");
            return None;
        }
        let home = namespace();
        match unshare(CloneFlags::CLONE_NEWNET) {
            Ok(()) => {}
            Err(Errno::EPERM) => {
                squall_test_support::skip!("this user may not make network namespaces");
                return None;
            }
            Err(error) => panic!("cannot make a network namespace: {error}"),
        }
        let mut network = Network { home, hub: namespace(), nodes: Vec::new() };
        ip("link set lo up");
        ip("link add bridge type bridge");
        ip("address add 10.0.0.254/24 dev bridge");
        ip("link set bridge up");
        for id in 1..=nodes {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            network.nodes.push(namespace());
            move_to(&network.hub);
            let (process, node) = (std::process::id(), network.nodes.last().unwrap().as_raw_fd());
            let mac = mac(id);
            ip(&format!(
                "link add port{id} type veth peer name eth0 address {mac} netns \
                 /proc/{process}/fd/{node}"
            ));
            ip(&format!("link set port{id} master bridge up"));
            let _there = network.visit(id);
            ip("link set lo up");
            ip(&format!("address add {}/24 dev eth0", Network::address(id)));
            ip("link set eth0 up");
        }
        Some(network)
    }

    pub fn address(id: u64) -> String {
        format!("10.0.0.{id}")
    }

    /// Enters a node's namespace until the guard drops. Processes started meanwhile stay there.
    pub fn visit(&self, id: u64) -> Visit<'_> {
        move_to(&self.nodes[id as usize - 1]);
        Visit { hub: &self.hub }
    }

    /// Takes a node's address from its interface, as the end of a lease or of a pod does.
    pub fn remove_address(&self, id: u64) {
        let _there = self.visit(id);
        ip("address flush dev eth0");
    }

    /// Moves a node's address to the test's namespace, and gives the node's interface another.
    pub fn take_over_address(&self, id: u64) {
        self.remove_address(id);
        ip(&format!("address add {}/24 dev bridge", Network::address(id)));
        let _there = self.visit(id);
        ip(&format!("address add {}/24 dev eth0", Network::address(100 + id)));
    }

    /// Silently drops all packets from `from` to `to`.
    pub fn cut(&self, from: u64, to: u64) {
        // No interface has this MAC address.
        self.aim(from, to, "02:00:00:00:00:ff");
    }

    /// Undoes [`Network::cut`].
    pub fn restore(&self, from: u64, to: u64) {
        self.aim(from, to, &mac(to));
    }

    /// Cuts a link in both directions.
    pub fn unlink(&self, one: u64, other: u64) {
        self.cut(one, other);
        self.cut(other, one);
    }

    pub fn heal(&self) {
        let ids = 1..=self.nodes.len() as u64;
        for (from, to) in ids.clone().flat_map(|from| ids.clone().map(move |to| (from, to))) {
            if from != to {
                self.restore(from, to);
            }
        }
    }

    fn aim(&self, from: u64, to: u64, mac: &str) {
        let _there = self.visit(from);
        ip(&format!(
            "neighbor replace {} lladdr {mac} dev eth0 nud permanent",
            Network::address(to)
        ));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        move_to(&self.home);
    }
}

pub struct Visit<'a> {
    hub: &'a File,
}

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        move_to(self.hub);
    }
}

fn mac(id: u64) -> String {
    format!("02:00:00:00:00:{id:02x}")
}

/// Opens this thread's network namespace.
fn namespace() -> File {
    File::open("/proc/thread-self/ns/net").unwrap()
}

fn move_to(namespace: &File) {
    setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
}

#[track_caller]
fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
}
