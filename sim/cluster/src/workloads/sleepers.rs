//! One client for each node that stays blocked through all faults, and must be served afterwards.

use super::Verdict;
use super::client::Client;
use crate::cluster::Cluster;
use squall_api::features::CROSS_PARTITION;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// One in each interval. That outlasts the timeout of a forwarded request, but not the minute
/// after which a node repeats a waiter's request anyway.
const PUSHES_MAX: usize = 50;

/// Whether each node's client was served.
pub(super) struct Sleepers(Vec<Arc<AtomicBool>>);

impl Sleepers {
    pub fn start(cluster: &Arc<Cluster>) -> Self {
        let served: Vec<Arc<AtomicBool>> = cluster.members.iter().map(|_| Arc::default()).collect();
        for ((node, is_served), host) in
            served.iter().cloned().enumerate().zip(cluster.clients.iter().cycle())
        {
            let cluster = Arc::clone(cluster);
            host.start("sleeper", move || {
                // The feature level rises meanwhile.
                std::thread::sleep(INTERVAL * (node % 2) as u32);
                while !pop(&cluster, node).unwrap_or(false) {
                    std::thread::sleep(INTERVAL);
                }
                is_served.store(true, Relaxed);
            });
        }
        Self(served)
    }

    /// Pushes repeatedly: the waiter of a broken connection may take an element.
    pub fn wake(&self, client: &mut Client) -> Verdict {
        let cluster = Arc::clone(&client.cluster);
        let waits = |node: &usize| {
            !self.0[*node].load(Relaxed) && cluster.must_serve(&cluster.members[*node])
        };
        let waiting = || (0..self.0.len()).filter(waits);
        for _ in (0..PUSHES_MAX).take_while(|_| waiting().next().is_some()) {
            for node in waiting() {
                client.retry(|client| client.call(&["RPUSH", &format!("wake-{node}"), "x"]))?;
            }
            std::thread::sleep(INTERVAL);
        }
        let violation =
            |node| format!("without faults node {} does not serve a blocked client", node + 1);
        waiting().next().map(violation).map_or(Ok(()), Err)
    }
}

/// Returns whether an element came. The `redis` crate cannot continue a read after a timeout.
fn pop(cluster: &Cluster, node: usize) -> io::Result<bool> {
    let stream = TcpStream::connect(cluster.traffic.config.nodes[node].redis_address())?;
    stream.set_read_timeout(Some(INTERVAL))?;
    // With partitions, every other client waits in several.
    let crosses_slots = node % 2 == 1 && cluster.checker.level() >= CROSS_PARTITION;
    let others = if crosses_slots { "{a}never {b}never" } else { "" };
    (&stream).write_all(
        format!("AUTH {}\r\nBLPOP {others} wake-{node} 0\r\n", cluster.traffic.password).as_bytes(),
    )?;
    let (mut replies, mut text) = (BufReader::new(&stream), String::new());
    loop {
        match replies.read_line(&mut text) {
            Ok(1..) if text == "+OK\r\n" => {}
            Ok(_) => return Ok(text == "+OK\r\n*2\r\n"),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            // Only a write shows that the node's host has lost the connection with its power.
            Err(_) if cluster.faults_ended() => (&stream).write_all(b"PING\r\n")?,
            Err(_) => {}
        }
    }
}
