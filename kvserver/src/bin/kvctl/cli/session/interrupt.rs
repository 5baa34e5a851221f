//! Ctrl-C while a command waits: it ends the wait. At other times it ends the program.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::SIGINT;
use signal_hook::flag;

pub struct Interrupt {
    ends_program: Arc<AtomicBool>,
    has_arrived: Arc<AtomicBool>,
}

/// Catches Ctrl-C until it is dropped.
pub struct Catch<'a>(&'a Interrupt);

impl Interrupt {
    pub fn install() -> io::Result<Self> {
        let (ends_program, has_arrived) = (Arc::new(AtomicBool::new(true)), Arc::default());
        flag::register_conditional_default(SIGINT, Arc::clone(&ends_program))?;
        flag::register(SIGINT, Arc::clone(&has_arrived))?;
        Ok(Self { ends_program, has_arrived })
    }

    pub fn catch(&self) -> Catch<'_> {
        self.has_arrived.store(false, Ordering::SeqCst);
        self.ends_program.store(false, Ordering::SeqCst);
        Catch(self)
    }
}

impl Catch<'_> {
    pub fn has_arrived(&self) -> bool {
        self.0.has_arrived.load(Ordering::SeqCst)
    }
}

impl Drop for Catch<'_> {
    fn drop(&mut self) {
        self.0.ends_program.store(true, Ordering::SeqCst);
    }
}
