//! Runs a program with a time limit and captures its output.

use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

#[derive(Debug, Clone)]
pub struct Outcome {
    pub command: String,
    pub stdout: String,
    pub stderr: String,
    pub failure: Option<String>,
    pub took: Duration,
}

/// Kills the program after `limit`. Returns an error only if it cannot be run.
///
/// # Errors
/// It cannot be started.
pub fn run(program: &Path, arguments: &[String], limit: Duration) -> io::Result<Outcome> {
    let started = Instant::now();
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let (stdout, stderr) = (collect(child.stdout.take()), collect(child.stderr.take()));
    let status = loop {
        match child.try_wait()? {
            Some(status) => break Some(status),
            None if started.elapsed() > limit => {
                child.kill()?;
                child.wait()?;
                break None;
            }
            None => thread::sleep(Duration::from_millis(20)),
        }
    };
    let failure = match status {
        Some(status) if status.success() => None,
        Some(status) => Some(status.to_string()),
        None => Some(format!("did not end within {} s", limit.as_secs())),
    };
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    Ok(Outcome {
        command: [name.into_owned()].iter().chain(arguments).cloned().collect::<Vec<_>>().join(" "),
        stdout: stdout.join().unwrap_or_default(),
        stderr: stderr.join().unwrap_or_default(),
        failure,
        took: started.elapsed(),
    })
}

fn collect(stream: Option<impl Read + Send + 'static>) -> thread::JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut stream) = stream {
            // After an error, keep the partial output.
            let _ = stream.read_to_end(&mut bytes);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    })
}
