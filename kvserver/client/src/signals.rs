//! The signals that stop `kvserver` and `kvctl`, and the removal of a stopped job's files.
//!
//! A thread removes them, because the job itself may wait for a node for up to an hour.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{fs, process, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// The job may create another file while its directory is being removed.
const REMOVE_ATTEMPTS: usize = 3;
const EXIT_INTERRUPTED: i32 = 2;
#[doc(hidden)]
pub const NOTHING_LEFT: &str = "unfinished files are removed";

/// Catches SIGINT, SIGTERM and, unless the process was started by `nohup`, SIGHUP.
pub fn to_stop() -> io::Result<Signals> {
    let mut signals = vec![SIGINT, SIGTERM];
    if !ignores_hangup() {
        signals.push(SIGHUP);
    }
    Signals::new(signals)
}

/// Makes a stop signal end the process, and remove those of `dirs` that are missing or empty now.
/// A node would take the remains of a restore for an empty directory, and start without the data.
pub fn remove_new_on_stop(dirs: impl Iterator<Item = PathBuf>) -> io::Result<()> {
    let is_unused = |dir: &PathBuf| match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    remove_on(to_stop()?, dirs.filter(is_unused).collect(), NOTHING_LEFT)
}

/// Makes the first of `signals`, which may have arrived already, remove `dirs` and end the process.
/// `outcome` tells the user what the job leaves behind.
#[doc(hidden)]
pub fn remove_on(
    mut signals: Signals,
    dirs: Vec<PathBuf>,
    outcome: &'static str,
) -> io::Result<()> {
    let wait = move || {
        signals.forever().next();
        for dir in dirs {
            remove(&dir);
        }
        // After SIGHUP there may be no terminal.
        let _ = writeln!(io::stderr(), "interrupted; {outcome}");
        process::exit(EXIT_INTERRUPTED);
    };
    thread::Builder::new().name("signals".into()).spawn(wait).map(drop)
}

fn remove(dir: &Path) {
    for _ in 0..REMOVE_ATTEMPTS {
        if fs::remove_dir_all(dir).is_ok() {
            return;
        }
    }
}

/// Returns whether `nohup` has started the process. Reads `/proc`: `sigaction` needs `unsafe`.
pub fn ignores_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let hangup_bit = 1 << (SIGHUP - 1);
    mask.is_some_and(|mask| mask & hangup_bit != 0)
}
