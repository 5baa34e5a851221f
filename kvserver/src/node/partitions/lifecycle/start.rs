//! Finds the states of the replicas when the node starts, and starts those that have a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use squall_api::partitions::{GroupId, Partition};
use squall_kvserver_core::state_machine::SplitResult;
use squall_kvserver_frontend::Backlog;
use squall_raft::bugs::{Bug, planted};

use super::state::ReplicaState;
use super::{Group, ReplicaManager, Summary};
use crate::node::error::NodeError;
use crate::node::parallel::in_parallel;
use crate::node::partitions::Partitions;
use crate::node::partitions::factory::Factory;
use crate::node::partitions::files::{self, OnDisk, Stored};

/// The groups in a node's directory, before any of them runs.
pub(crate) struct Inventory {
    groups: BTreeMap<GroupId, Group>,
    summary: Summary,
}

impl Inventory {
    /// Opens the partitions that the node has, and completes each deletion that was interrupted.
    /// `root` must not have started yet.
    pub fn open(factory: &Factory, root: &mut Stored) -> Result<Self, NodeError> {
        let dir = &factory.startup.dir;
        let system_error = |source| factory.startup.system_error(source);
        let (mut groups, mut summary) = (BTreeMap::new(), Summary::default());
        for (id, on_disk) in OnDisk::list(dir).map_err(system_error)? {
            let partition = on_disk.marker.as_ref().map(|marker| marker.partition);
            let mut state = ReplicaState::after_restart(&on_disk);
            match (&state, partition) {
                (&ReplicaState::Closed { epoch }, Some(partition)) => {
                    state = match factory.open_partition(partition, epoch)? {
                        Some(files) => ReplicaState::Opened { epoch, files },
                        None => ReplicaState::Abandoned { epoch },
                    };
                }
                (&ReplicaState::Removed { epoch }, _) => {
                    files::vacate(dir, id, epoch).map_err(system_error)?;
                }
                // A power loss may keep the removal of a marker, and undo that of the directory.
                (ReplicaState::Retired, _)
                    if partition.is_some() || files::group_dir(dir, id).exists() =>
                {
                    files::retire(dir, id).map_err(system_error)?;
                }
                _ => {}
            }
            summary.vacated.extend(on_disk.vacated.map(|epoch| (id, epoch)));
            summary.record(id, &state);
            groups.insert(id, Group { partition, state, ..Group::default() });
        }
        let opened = groups.values_mut().filter_map(|group| match &mut group.state {
            ReplicaState::Opened { files, .. } => Some(files),
            _ => None,
        });
        files::note_committed_seals(opened.chain([root]).collect());
        Ok(Self { groups, summary })
    }
}

impl ReplicaManager {
    /// Starts each replica that has its state on disk. The root runs already, and `seals` has the
    /// results of all appliers.
    pub fn start(
        partitions: Arc<Partitions>,
        Inventory { mut groups, summary }: Inventory,
        seals: Receiver<SplitResult>,
    ) -> Result<Self, NodeError> {
        *partitions.summary.lock() = summary;
        let (partition, state) = (Some(Partition::UNSPLIT), ReplicaState::Serving { epoch: 0 });
        groups.insert(GroupId::ROOT, Group { partition, state, ..Group::default() });
        let mut manager = Self { partitions, seals, groups, has_joined: false };

        let mut saved = Vec::new();
        for id in Vec::from_iter(manager.groups.keys().copied()) {
            if let ReplicaState::Opened { epoch, ref files } = manager.groups[&id].state
                && (files.has_snapshot() || (planted(Bug::ChildStartsEmpty) && files.has_run()))
                && let ReplicaState::Opened { files, .. } =
                    manager.enter(id, ReplicaState::Serving { epoch })
            {
                saved.push(files);
            }
        }
        let Partitions { factory, table, .. } = &*manager.partitions;
        let start = |files| factory.start(files, None, Backlog::serving());
        let mut result = Ok(());
        for started in in_parallel(saved, &|| true, |files, _| start(files)) {
            match started {
                Ok(replica) => table.add(replica.shared.partition, Some(Arc::new(replica))),
                Err(error) => result = result.and(Err(error)),
            }
        }
        result.map(|()| manager)
    }
}
