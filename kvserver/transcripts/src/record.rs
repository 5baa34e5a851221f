//! Fills in the replies of a transcript: from redis-server, or for `@squall` from our server.

use std::io::{BufRead, BufReader};
use std::iter::zip;
use std::net::{Ipv4Addr, TcpListener};
use std::process::{Child, Command, Stdio};

use squall_resp::Protocol;
use tempfile::TempDir;

use crate::format::{Expected, Step, Transcript};
use crate::notation::show_reply;
use crate::play::{Replies, compare, play};
use crate::{Connections, Server};

/// Another process can take a free port before redis-server does.
const START_ATTEMPTS: usize = 5;

/// Returns a description of each pattern that the reply of redis-server does not match.
pub fn record<S: Server>(
    transcript: &mut Transcript,
    start: impl Fn(Protocol) -> S,
) -> Vec<String> {
    let mut mismatches = Vec::new();
    for section in &mut transcript.sections {
        let of_squall = play(section, &start, |_| true);
        let of_redis = play(section, start_redis, |step| !step.is_squall_only);
        for (step, (of_squall, of_redis)) in zip(&mut section.steps, zip(of_squall, of_redis)) {
            if let Some(replies) = of_redis {
                fill_in(step, &replies);
                let mismatch = compare(section.protocols[0], step, &replies);
                mismatches.extend(mismatch.map(|mismatch| mismatch.to_string()));
            } else if let Some(replies) = of_squall {
                fill_in(step, &replies);
            }
        }
    }
    mismatches
}

fn fill_in(step: &mut Step, replies: &Replies) {
    if matches!(step.reply, Some(Expected::Pattern(_))) {
        return;
    }
    step.reply = Some(Expected::Exactly(show_reply(&replies.first, step.is_sorted)));
    let resp2 = replies.resp2.as_ref().map(|reply| show_reply(reply, step.is_sorted));
    step.resp2_reply =
        resp2.filter(|resp2| *resp2 != replies.implied_resp2(step)).map(Expected::Exactly);
}

/// Ends the process when it is dropped.
struct RedisServer {
    process: Child,
    _directory: TempDir,
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn start_redis(protocol: Protocol) -> Connections {
    let started = (0..START_ATTEMPTS).find_map(|_| try_start_redis(protocol));
    started.expect("redis-server starts; is it version 7.0?")
}

fn try_start_redis(protocol: Protocol) -> Option<Connections> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let address = listener.and_then(|listener| listener.local_addr()).expect("a port is free");
    let directory = tempfile::tempdir().expect("the temporary directory is writable");
    let process = Command::new("redis-server")
        .args(["--bind", "127.0.0.1", "--port", &address.port().to_string()])
        .args(["--save", "", "--enable-debug-command", "yes"])
        .current_dir(&directory)
        .stdout(Stdio::piped())
        .spawn()
        .expect("recording needs redis-server 7.0 in the PATH");
    let mut server = RedisServer { process, _directory: directory };
    // Its log proves that the port is its own.
    let log = BufReader::new(server.process.stdout.as_mut().expect("the output is piped"));
    let is_ready = log.lines().map_while(Result::ok).any(|line| line.contains("Ready to accept"));
    is_ready.then(|| Connections::new(address, protocol, server))
}
