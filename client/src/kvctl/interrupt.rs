//! Removes a job's unfinished files when a signal stops it.
//!
//! A thread does that, because the job itself may wait for a node for up to an hour.

use std::io::{self, Write};
use std::path::PathBuf;
use std::{fs, process, thread};

use signal_hook::iterator::Signals;

use super::FAILED;

/// The job may create another file while its directory is being removed.
const REMOVE_ATTEMPTS: usize = 3;

/// Holds stop signals back until it is known what to remove.
pub struct Interrupts(Signals);

impl Interrupts {
    pub fn catch() -> io::Result<Self> {
        crate::signals::to_stop().map(Self)
    }

    /// Makes the first signal since [`Interrupts::catch`] remove `dirs` and end the process.
    pub fn remove_and_exit(mut self, dirs: Vec<PathBuf>) -> io::Result<()> {
        let wait = move || {
            self.0.forever().next();
            for dir in dirs {
                let _ = (0..REMOVE_ATTEMPTS).find(|_| fs::remove_dir_all(&dir).is_ok());
            }
            // After SIGHUP there may be no terminal.
            let _ = writeln!(io::stderr(), "kvctl: interrupted");
            process::exit(FAILED.into());
        };
        thread::Builder::new().name("signals".into()).spawn(wait).map(drop)
    }
}
