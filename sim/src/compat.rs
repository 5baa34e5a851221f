//! The released names of renamed methods.

#![allow(missing_docs, reason = "the deprecation names the documented item")]

use crate::{Counted, Host, Process, World};

impl World {
    #[deprecated = "use `partition`"]
    pub fn separate(&self, some: &[&Host], others: &[&Host]) {
        self.partition(some, others);
    }

    #[deprecated = "use `heal`"]
    pub fn mend(&self, from: &Host, to: &Host) {
        self.heal(from, to);
    }

    #[deprecated = "use `heal_all`"]
    pub fn mend_all(&self) {
        self.heal_all();
    }
}

impl Process {
    #[deprecated = "use `power_off_after`"]
    pub fn unplug_after(&self, calls: u64, of: Counted) {
        self.power_off_after(calls, of);
    }
}
