//! The task that writes the audit log's queued lines, and tries again after a failure.

use std::time::Duration;

use crate::node::shared::Shared;

/// The longest time for which a line is only in memory, while the disk works.
const INTERVAL: Duration = Duration::from_millis(250);

pub(crate) fn write_audit_log(root: &Shared) {
    let Some(audit) = &root.node.front_state.audit else { return };
    while root.group.status().is_some() {
        std::thread::sleep(INTERVAL);
        audit.write();
    }
}
