//! `kvctl backup` with an archive in a directory. This file has what the tests share.

mod damage;
mod restores;
mod running;
mod split;
mod stored;
mod transfers;
mod undo;
mod upkeep;

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use squall_kvserver::session::SessionLimits;
use squall_kvserver::state_machine::{KvStateMachine, MachineOptions, Proposal};
use squall_raft::snapshot::SnapshotReader;
use tempfile::TempDir;

use crate::harness::{Cluster, KVCTL, eventually};

const KEY: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";
const OFTEN: &[&str] = &["--log-every", "50ms"];

/// An archive, as `kvctl` names it. It exists once a backup process has run.
struct Archive {
    dir: PathBuf,
    key_file: Option<PathBuf>,
    /// Has the output of commands. Unless the archive is a stored one, it has `dir` and the key.
    scratch: TempDir,
}

impl Archive {
    fn plain() -> Self {
        let scratch = tempfile::tempdir().unwrap();
        Self { dir: scratch.path().join("archive"), key_file: None, scratch }
    }

    fn encrypted() -> Self {
        let archive = Self::plain();
        let key_file = archive.scratch.path().join("key");
        fs::write(&key_file, KEY).unwrap();
        Self { key_file: Some(key_file), ..archive }
    }

    fn at(dir: &Path, key_file: Option<&Path>) -> Self {
        Self { dir: dir.into(), key_file: key_file.map(PathBuf::from), ..Self::plain() }
    }

    fn url(&self) -> String {
        format!("file://{}", self.dir.display())
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(KVCTL);
        command.arg("backup").args(arguments).env_remove("SQUALL_BACKUP_KEY");
        if let Some(key_file) = &self.key_file {
            command.arg("--key-file").arg(key_file);
        }
        command
    }

    fn kvctl(&self, arguments: &[&str]) -> Output {
        self.command(arguments).args(["--from", &self.url()]).output().unwrap()
    }

    /// Returns the values that a successful command prints.
    #[track_caller]
    fn json(&self, arguments: &[&str]) -> Vec<Value> {
        let output = self.kvctl(&[arguments, &["--json"]].concat());
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        values.map(Result::unwrap).collect()
    }

    /// Starts the backup process.
    fn start(&self, cluster: &Cluster, options: &[&str]) -> Archiver {
        let mut command = self.command(&["run", "--to", &self.url(), "--timeout", "50"]);
        command.args(options).arg("-f").arg(cluster.config_file());
        Archiver::spawn(&mut command, self.scratch.path())
    }

    /// Returns `null` until there is a snapshot.
    fn list(&self) -> Value {
        serde_json::from_slice(&self.kvctl(&["list", "--json"]).stdout).unwrap_or_default()
    }

    fn periods(&self) -> Vec<Value> {
        self.list()["periods"].as_array().cloned().unwrap_or_default()
    }

    /// Returns a time between earlier and later writes, once it can be restored.
    fn wait_for_present(&self) -> u64 {
        let until_ms = || self.periods().last()?["until_unix_ms"].as_u64();
        let first_ms = eventually("the archive has a period", until_ms);
        // The cluster's clock is rounded to milliseconds, and slewed in steps.
        thread::sleep(Duration::from_millis(10));
        let now_ms = first_ms.max(UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
        eventually("the archive reaches the present", || until_ms().filter(|ms| *ms > now_ms));
        now_ms
    }

    /// Lists a folder of the archive, in order.
    fn objects(&self, folder: &str) -> Vec<PathBuf> {
        let files = fs::read_dir(self.dir.join(folder)).unwrap().map(|file| file.unwrap().path());
        let mut objects = Vec::from_iter(files.filter(|file| !name_of(file).starts_with('.')));
        objects.sort();
        objects
    }

    #[track_caller]
    fn restore(&self, point: &[&str]) -> Restored {
        let file = self.scratch.path().join("restored.snap");
        let report = self.json(&[&["restore", "--out", file.to_str().unwrap()], point].concat());
        let (mut reader, mut state) = (SnapshotReader::open(&file).unwrap(), Vec::new());
        reader.read_to_end(&mut state).unwrap();
        let (index, time_ms) = (reader.meta().index, number(&report[0]["unix_ms"]));
        assert_eq!(report[0]["index"], index);
        Restored { file, index, time_ms, state }
    }

    /// Requires a restore to fail with this message, and to leave no file. Returns the exit code.
    #[track_caller]
    fn refuses(&self, point: &[&str], message: &str) -> Option<i32> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("restored.snap");
        let output = self.kvctl(&[&["restore", "--out", file.to_str().unwrap()], point].concat());
        assert_fails(&output, message);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{output:?}");
        output.status.code()
    }

    #[track_caller]
    fn verify(&self) -> Value {
        let report = self.json(&["verify"]).remove(0);
        assert_eq!(report["problems"], Value::Array(Vec::new()));
        report
    }
}

/// A running `kvctl backup run`. Dropping it sends SIGKILL.
struct Archiver {
    child: Child,
    log_file: PathBuf,
}

impl Archiver {
    /// Appends the process's messages to `run.log` in `dir`.
    fn spawn(command: &mut Command, dir: &Path) -> Self {
        let log_file = dir.join("run.log");
        let log = File::options().create(true).append(true).open(&log_file).unwrap();
        Self { child: command.stdout(Stdio::null()).stderr(log).spawn().unwrap(), log_file }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }

    fn exit_code(&mut self) -> Option<i32> {
        eventually("the backup process ends", || self.child.try_wait().unwrap()).code()
    }

    fn stop(mut self) {
        self.signal(Signal::SIGTERM);
        assert_eq!(self.exit_code(), Some(0));
    }

    /// Requires the process to end by itself, with this message.
    #[track_caller]
    fn fails(mut self, message: &str) {
        assert_eq!(self.exit_code(), Some(2));
        let log = fs::read_to_string(&self.log_file).unwrap();
        assert!(log.lines().last().is_some_and(|line| line.contains(message)), "no {message:?}");
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            eprintln!("{}", fs::read_to_string(&self.log_file).unwrap_or_default());
        }
    }
}

/// The result of a restore. The next restore from the same archive replaces its file.
struct Restored {
    file: PathBuf,
    index: u64,
    /// Of the last write.
    time_ms: u64,
    state: Vec<u8>,
}

impl Restored {
    /// Returns the checksum as `kvctl check` shows it.
    fn checksum(&self) -> String {
        format!("{:08x}", u32::from_le_bytes(*self.state.last_chunk().unwrap()))
    }

    /// Returns the value of the key `counter`.
    fn counter(&self) -> u64 {
        let options = MachineOptions { hash_key: 0, sessions: SessionLimits::DEFAULT };
        let mut machine = KvStateMachine::read_snapshot(options, &mut &self.state[..]).unwrap();
        let commands = vec![vec!["GET".into(), "counter".into()]];
        match &machine.apply(&Proposal { commands, ..Proposal::tick(0) }.encode()).unwrap()[0] {
            squall_kvserver::resp::Reply::Bulk(text) => {
                str::from_utf8(text).unwrap().parse().unwrap()
            }
            _ => 0,
        }
    }
}

/// Writes a time as `--at` accepts it.
fn time(unix_ms: u64) -> String {
    format!("@{}.{:03}", unix_ms / 1000, unix_ms % 1000)
}

#[track_caller]
fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is no number"))
}

fn name_of(file: &Path) -> &str {
    file.file_name().unwrap().to_str().unwrap()
}

/// Returns the entry before a log object, and its last one.
fn entries_of(object: &Path) -> (u64, u64) {
    let field = |position| name_of(object).split('-').nth(position).unwrap().parse().unwrap();
    (field(1), field(2))
}

#[track_caller]
fn assert_fails(output: &Output, message: &str) {
    let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
    assert!(matches!(output.status.code(), Some(1 | 2)) && has_message, "{message:?}: {output:?}");
}
