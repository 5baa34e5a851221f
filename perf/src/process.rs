//! Child processes with captured output and a time limit.

use std::io::{self, BufRead, BufReader, Read};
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
