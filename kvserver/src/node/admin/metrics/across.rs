//! The metrics of requests across partitions, and of their locks.

use std::sync::atomic::Ordering::Relaxed;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

use super::{counters_of, gauges_of};
use crate::node::routing::RoutingTable;

pub(super) fn register(registry: &mut Registry, table: &RoutingTable) {
    let gauges = &table.node.gauges.cross;
    for (name, help, timed) in [
        ("cross_partition_read", "Reads of several partitions", &gauges.reads),
        ("cross_partition_write", "Transactions over several partitions", &gauges.writes),
        ("lock_wait", "Waits of requests for a locked key", &gauges.lock_waits),
    ] {
        registry.register(format!("{name}s"), help, ConstCounter::new(timed.count.load(Relaxed)));
        let seconds = ConstCounter::new(timed.total_us.load(Relaxed) as f64 / 1e6);
        registry.register(format!("{name}_seconds"), format!("{help}: total duration"), seconds);
    }
    for (name, help, count) in [
        ("cross_partition_locking_reads", "Reads that paused writes", &gauges.locking_reads),
        ("cross_partition_repeats", "Attempts that had to begin again", &gauges.repeats),
        ("cross_partition_settled", "Overdue steps that a leader completed", &gauges.settled),
    ] {
        counters_of(registry)(name, help, count.load(Relaxed));
    }
    let led = table.replicas().filter(|replica| replica.shared.is_leader());
    let locks = led.map(|replica| replica.shared.gauges.locks()).sum::<u64>();
    gauges_of(registry)("locks", "Locks in the partitions that this node leads", locks);
}
