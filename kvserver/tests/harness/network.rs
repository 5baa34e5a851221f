//! A network of a test's own, whose links can be cut one by one, also in one direction only.
//!
//! Each node has a network namespace with a cable to a bridge; the test's thread, and all that it starts, live where the bridge is. Nothing
//! has a name in the system: the kernel removes a namespace with the last process and descriptor in it, whatever became of the test.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::process::Command;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};

/// The namespaces.
pub struct Network {
    /// Where the thread was before.
    home: File,
    /// Where it is now, with the bridge.
    hub: File,
    /// Of node 1, 2, …
    nodes: Vec<File>,
}

impl Network {
    /// Makes a network of `nodes` nodes and moves this thread into it until it is dropped. `None`, and a line that says why, where that is
    /// not possible.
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
                "link add port{id} type veth peer name eth0 address {mac} netns /proc/{process}/fd/{node}"
            ));
            ip(&format!("link set port{id} master bridge up"));
            let _there = network.visit(id);
            ip("link set lo up");
            ip(&format!("address add {}/24 dev eth0", Network::address(id)));
            ip("link set eth0 up");
        }
        Some(network)
    }

    /// Where a node is reached.
    pub fn address(id: u64) -> String {
        format!("10.0.0.{id}")
    }

    /// Moves this thread to a node until the guard is dropped: what it starts meanwhile is there for good.
    pub fn visit(&self, id: u64) -> Visit<'_> {
        move_to(&self.nodes[id as usize - 1]);
        Visit { hub: &self.hub }
    }

    /// Loses, from now on and without a word to anybody, all that `from` sends to `to`.
    pub fn cut(&self, from: u64, to: u64) {
        // No card has this address, so no card takes the frames.
        self.aim(from, to, "02:00:00:00:00:ff");
    }

    /// Undoes [`Network::cut`].
    pub fn mend(&self, from: u64, to: u64) {
        self.aim(from, to, &mac(to));
    }

    /// Cuts a link in both directions.
    pub fn unlink(&self, one: u64, other: u64) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Mends everything.
    pub fn heal(&self) {
        let ids = 1..=self.nodes.len() as u64;
        for (from, to) in ids.clone().flat_map(|from| ids.clone().map(move |to| (from, to))) {
            if from != to {
                self.mend(from, to);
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

/// Ends a visit when it is dropped.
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

/// This thread's.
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
