//! Applies the settings of the root's layout to this node, and reports those of the node's file.

use std::collections::BTreeMap;
use std::sync::Arc;

use squall_api::partitions::{Layout, Setting};
use squall_client::config::ConfigFile;
use squall_hook::spawn_named;
use squall_raft::core::types::NodeId;

use super::Partitions;
use super::hot_limit::ChosenHotLimit;
use crate::node::upkeep::{control_tier, trim_heaps};

/// Each node applies these from its own file, although the members must agree in them.
const KEYS_OUTSIDE_THE_LOG: [&str; 3] = ["key_bytes_max", "value_bytes_max", "election_timeout_ms"];

/// A numeric key of the node's file.
pub(super) struct FileValue {
    name: &'static str,
    value: u64,
    /// It has its default, and the log has the value that counts.
    may_be_omitted: bool,
}

impl FileValue {
    pub fn all(file: &ConfigFile, id: NodeId) -> Vec<Self> {
        let read = |name: &'static str| {
            let (value, default) = file.number(name).expect("each is a numeric key");
            Self { name, value, may_be_omitted: value == default }
        };
        let logged = Setting::ALL.map(|setting| match setting {
            Setting::HotBytesMax => {
                let value = file.server.hot_bytes_max_of(id).map_or(0, u64::from);
                Self { name: setting.name(), value, may_be_omitted: false }
            }
            _ if setting.is_per_node() => Self { may_be_omitted: false, ..read(setting.name()) },
            _ => read(setting.name()),
        });
        let others = KEYS_OUTSIDE_THE_LOG.map(|name| Self { may_be_omitted: false, ..read(name) });
        logged.into_iter().chain(others).collect()
    }
}

impl Partitions {
    /// See [`NodeReport::settings`](squall_api::partitions::NodeReport::settings).
    pub fn settings_of_file(&self) -> BTreeMap<String, u64> {
        let file = &self.factory.file.cluster;
        // A file with just this node and one peer has no opinion on what it leaves at the default.
        let is_minimal = file.omits_nodes() && file.nodes.len() <= 2;
        let stated = self.file_values.iter().filter(|it| !(is_minimal && it.may_be_omitted));
        stated.map(|it| (it.name.to_owned(), it.value)).collect()
    }
}

/// Runs until the root has stopped.
pub(super) fn follow(partitions: &Arc<Partitions>) {
    let (root, factory) = (&partitions.table.root().shared, &partitions.factory);
    let mut hot_limit = factory.chosen_hot_limit;
    let (mut version, mut has_controller) = (0, false);
    loop {
        let seen = partitions.node.changes.version();
        if !root.is_running() {
            return;
        }
        let layout = root.gauges.layout();
        if std::mem::replace(&mut version, layout.version) != layout.version {
            partitions.node.sites.learn(&layout);
            let rate = layout.chosen_for(root.id, Setting::MoveBytesPerSecond);
            factory.pace.set_rate(rate.unwrap_or(factory.file.server.move_bytes_per_second));
            follow_hot_limit(partitions, &layout, &mut hot_limit);
        }
        if partitions.node.tier.get().is_some() && !std::mem::replace(&mut has_controller, true) {
            let all = partitions.clone();
            spawn_named(root.task_name("tier-controller"), move || {
                control_tier(&all.table, &|| all.disk_free_bytes(), &|why| all.fail(why.into()));
            });
            let root = Arc::clone(root);
            spawn_named(root.task_name("trim-heaps"), move || trim_heaps(&root));
        }
        partitions.node.changes.wait(seen);
    }
}

fn follow_hot_limit(partitions: &Partitions, layout: &Layout, own: &mut Option<ChosenHotLimit>) {
    let (id, factory) = (partitions.node.id, &partitions.factory);
    let new = ChosenHotLimit::of(layout, id);
    let is_earlier = own.is_some_and(|own| layout.version < own.version);
    if is_earlier || new.map(|it| it.bytes) == own.map(|it| it.bytes) {
        return;
    }
    *own = new;
    if let Err(error) = ChosenHotLimit::write(new, &factory.startup.dir) {
        log::warn!("node {id} cannot record its hot_bytes_max for the next start: {error}");
    }
    let limit = ChosenHotLimit::or_file(new, &factory.file, id);
    log::info!("node {id} now has hot_bytes_max={}", limit.map_or(0, u64::from));
    factory.set_hot_limit(limit);
}
