//! Released types that programs may use across `catch_unwind`.
//!
//! They have parking_lot's locks, which lack these traits. Their values are consistent at every
//! step, so a panic leaves nothing half done.

use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::{Clients, OutputBuffer};

impl UnwindSafe for Clients {}
impl RefUnwindSafe for Clients {}

impl UnwindSafe for OutputBuffer {}
impl RefUnwindSafe for OutputBuffer {}
