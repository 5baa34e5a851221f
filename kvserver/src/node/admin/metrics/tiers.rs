//! The metrics of hot and cold values, which only a node with `hot_bytes_max` has.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::{Registry, Unit};
use squall_client::latency::Counted;

use super::{counters_of, encode_histogram, gauges_of};
use crate::node::replica::TierGauges;

pub(super) fn register(registry: &mut Registry, gauges: &TierGauges) {
    let Some(tiers) = gauges.status() else { return };
    let counts = tiers.counts;
    for (name, help, value) in [
        ("tier_hot_limit_bytes", "The node's hot_bytes_max", tiers.hot_bytes_max),
        ("tier_hot_bytes", "Values and log entries that count against it", tiers.hot_bytes),
        ("tier_unsaved_bytes", "Hot bytes that wait for a spill", tiers.unsaved_bytes),
        ("tier_busy_bytes", "Large, changing values outside the limit", tiers.busy_bytes),
        ("tier_cold_bytes", "Size of the keys whose value is only on disk", tiers.cold_bytes),
    ] {
        gauges_of(registry)(name, help, value);
    }
    for (name, help, value) in [
        ("tier_hits", "Uses of a value that can be cold, and was in memory", counts.hits),
        ("tier_misses", "Uses of a value that was read from disk", counts.misses),
        ("tier_changed_bytes", "Bytes of committed log entries", counts.changed_bytes),
        ("tier_snapshot_bytes", "Bytes of snapshots written", counts.snapshot_bytes),
        ("tier_spilled_bytes", "Bytes written to spill files", counts.spilled_bytes),
        ("tier_delayed_writes", "Writes that waited for the disk", counts.delayed_writes),
        ("tier_failed_reads", "Reads of a damaged or unreadable value", counts.failed_reads),
        ("tier_recovered_values", "Damaged values that a peer has sent", counts.recovered_values),
    ] {
        counters_of(registry)(name, help, value);
    }
    let delay = ConstCounter::new(counts.write_delay_us as f64 / 1e6);
    registry.register("tier_write_delay_seconds", "Time that writes waited for the disk", delay);
    registry.register_collector(Box::new(Reads(gauges.reads())));
}

#[derive(Debug)]
struct Reads(Counted);

impl Collector for Reads {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (help, unit) = ("Duration of the reads of cold values", Some(&Unit::Seconds));
        let reads = encoder.encode_descriptor("tier_read", help, unit, MetricType::Histogram)?;
        encode_histogram(reads, &self.0)
    }
}
