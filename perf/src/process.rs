//! Child processes with captured output and a time limit.

use anyhow::{Context, Result, bail};
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

/// A child process that is killed on drop.
pub struct Running {
    pub child: Child,
    /// Lines, each with its newline.
    pub stdout: Receiver<String>,
    pub stderr: Receiver<String>,
}

/// Reads lines on a thread, so that the child never blocks on a full pipe.
fn lines(stream: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut lines = BufReader::new(stream).split(b'\n').map_while(Result::ok);
        lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).into_owned() + "\n"))
    });
    receiver
}

/// Returns the command that runs `program` after the words of `launcher`, if there are any.
pub fn command_under(launcher: &[OsString], program: &Path) -> Command {
    let Some((first, rest)) = launcher.split_first() else { return Command::new(program) };
    let mut command = Command::new(first);
    command.args(rest).arg(program);
    command
}

/// Returns a size from `/proc/PID/status`, such as `VmRSS`.
pub fn memory_bytes_of(process: u32, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let line = line.with_context(|| format!("process {process} has ended"))?;
    Ok(line.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}

impl Running {
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let stdout = lines(child.stdout.take().expect("piped"));
        let stderr = lines(child.stderr.take().expect("piped"));
        Ok(Self { child, stdout, stderr })
    }

    /// Waits for the exit. After `limit`, kills the process and returns `None`.
    pub fn wait(&mut self, limit: Duration) -> io::Result<Option<ExitStatus>> {
        let started = Instant::now();
        loop {
            match self.child.try_wait()? {
                Some(status) => return Ok(Some(status)),
                None if started.elapsed() > limit => return self.child.kill().map(|()| None),
                None => thread::sleep(Duration::from_millis(5)),
            }
        }
    }

    /// Fails with the last message of the program `name`, if it has exited.
    pub fn check_running(&mut self, name: &str) -> Result<()> {
        match self.child.try_wait()? {
            Some(status) => bail!("{name} has ended ({status}): {}", self.last_message()),
            None => Ok(()),
        }
    }

    /// Returns the last message of a process that has exited. The earlier ones are progress.
    pub fn last_message(&self) -> String {
        self.stderr.iter().last().unwrap_or_default().trim_end().to_owned()
    }

    /// Returns the start of the standard error of a process that has exited, as one line.
    pub fn error_output(&self) -> String {
        let text: String = self.stderr.iter().filter(|line| !line.trim().is_empty()).collect();
        text.trim_end().replace('\n', " ").chars().take(300).collect()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
