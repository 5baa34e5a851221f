//! Fills in the replies of a transcript: from Redis, Valkey or our server, as each is marked.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{BufRead, BufReader};
use std::iter::zip;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use squall_resp::Protocol;
use tempfile::TempDir;

use crate::format::{Expected, Source, Step, Transcript};
use crate::notation::show_reply;
use crate::play::{Replies, compare, play};
use crate::{Connections, Server};

/// Another process can take a free port before redis-server does.
const START_ATTEMPTS: usize = 5;
/// Names the folder with Redis's modules, as for `compat/redis/`.
const MODULES: &str = "SQUALL_JUDGE_MODULES";

/// A server whose replies count as correct. `compat/redis/judges.py` installs these versions.
#[derive(Clone, Copy)]
struct Judge {
    program: &'static str,
    /// How its log names the version.
    version: &'static str,
}

const REDIS: Judge = Judge { program: "redis-server", version: "Redis version=8.8." };
const VALKEY: Judge = Judge { program: "valkey-server", version: "Valkey version=9.1." };

/// Which steps get a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    All,
    /// Those without one.
    New,
}

/// Returns a description of each pattern that the reply of a judge does not match.
pub fn record<S: Server>(
    transcript: &mut Transcript,
    scope: Scope,
    start: impl Fn(Protocol) -> S,
) -> Vec<String> {
    let mut mismatches = Vec::new();
    for section in &mut transcript.sections {
        let Some(modules) = module_options(&section.steps) else {
            eprintln!("a section of JSON or Bloom filters keeps its replies: {MODULES} is not set");
            continue;
        };
        for source in [Source::Redis, Source::Valkey, Source::Squall] {
            let is_wanted = |step: &Step| {
                step.source == source && (scope == Scope::All || step.reply.is_none())
            };
            if !section.steps.iter().any(is_wanted) {
                continue;
            }
            let is_included = |step: &Step| step.source <= source;
            let replies = match source {
                Source::Redis => {
                    play(section, |protocol| REDIS.start(protocol, &modules), is_included)
                }
                Source::Valkey => {
                    play(section, |protocol| VALKEY.start(protocol, &[]), is_included)
                }
                Source::Squall => play(section, &start, is_included),
            };
            for (step, replies) in zip(&mut section.steps, replies) {
                let Some(replies) = replies.filter(|_| is_wanted(step)) else { continue };
                fill_in(step, &replies);
                if source != Source::Squall {
                    let mismatch = compare(section.protocols[0], step, &replies);
                    mismatches.extend(mismatch.map(|mismatch| mismatch.to_string()));
                }
            }
        }
    }
    mismatches
}

/// Returns the options that load the modules which `steps` need; `None` if they are not there.
fn module_options(steps: &[Step]) -> Option<Vec<OsString>> {
    let is_of_module = |step: &Step| {
        step.request.split(' ').any(|word| word.starts_with("JSON.") || word.starts_with("BF."))
    };
    if !steps.iter().any(is_of_module) {
        return Some(Vec::new());
    }
    let folder = PathBuf::from(std::env::var_os(MODULES)?);
    let option = |file| ["--loadmodule".into(), folder.join(file).into()];
    Some(["rejson.so", "redisbloom.so"].into_iter().flat_map(option).collect())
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

impl Judge {
    fn start(self, protocol: Protocol, options: &[OsString]) -> Connections {
        let started = (0..START_ATTEMPTS).find_map(|_| self.try_start(protocol, options));
        started.unwrap_or_else(|| self.missing("it does not start, or has another version"))
    }

    fn missing(self, cause: impl Display) -> ! {
        let Self { program, version } = self;
        panic!(
            "recording needs {program} with {version}x: {cause}. \
             Run `export PATH=$(compat/redis/judges.py):$PATH`."
        )
    }

    fn try_start(self, protocol: Protocol, options: &[OsString]) -> Option<Connections> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let address = listener.and_then(|listener| listener.local_addr()).expect("a port is free");
        let directory = tempfile::tempdir().expect("the temporary directory is writable");
        let process = Command::new(self.program)
            .args(["--bind", "127.0.0.1", "--port", &address.port().to_string()])
            .args(["--save", "", "--enable-debug-command", "yes"])
            .args(options)
            .current_dir(&directory)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| self.missing(error));
        let mut server = RedisServer { process, _directory: directory };
        // Its log proves that the port is its own.
        let log = BufReader::new(server.process.stdout.as_mut().expect("the output is piped"));
        let mut has_version = false;
        let is_ready = log.lines().map_while(Result::ok).any(|line| {
            has_version |= line.contains(self.version);
            line.contains("Ready to accept")
        });
        (is_ready && has_version).then(|| Connections::new(address, protocol, server))
    }
}
