//! A `hot_bytes_max` from `kvctl config set`.
//!
//! A node needs that limit before it can load the root, whose layout has it. So the node keeps it
//! in the name of a marker too: `hot-<version of the layout>-<bytes>`.

use std::io;
use std::num::NonZeroU64;
use std::path::Path;

use squall_api::partitions::{Layout, Setting};
use squall_client::config::ConfigFile;
use squall_raft::core::types::NodeId;

use crate::node::marker;

const HOT_MARKER: &str = "hot-";

/// An operator's `hot_bytes_max` for a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChosenHotLimit {
    /// A root that replays its log passes earlier layouts, which must not undo it.
    pub(super) version: u64,
    pub(super) bytes: u64,
}

impl ChosenHotLimit {
    pub fn of(layout: &Layout, id: NodeId) -> Option<Self> {
        let bytes = layout.chosen_for(id, Setting::HotBytesMax)?;
        Some(Self { version: layout.version, bytes })
    }

    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let parse = |name: &String| {
            let (version, bytes) = name[HOT_MARKER.len()..].split_once('-')?;
            Some(Self { version: version.parse().ok()?, bytes: bytes.parse().ok()? })
        };
        Ok(marker::list(dir, HOT_MARKER)?.iter().filter_map(parse).max())
    }

    pub fn write(limit: Option<Self>, dir: &Path) -> io::Result<()> {
        let wanted = limit.map(|Self { version, bytes }| format!("{HOT_MARKER}{version}-{bytes}"));
        wanted.iter().try_for_each(|name| marker::create(dir, name))?;
        let mut others = marker::list(dir, HOT_MARKER)?;
        others.retain(|name| Some(name) != wanted.as_ref());
        others.iter().try_for_each(|name| marker::remove(dir, name))
    }

    /// Returns the limit that applies; `None` keeps all values in memory.
    pub(super) fn or_file(
        limit: Option<Self>,
        file: &ConfigFile,
        id: NodeId,
    ) -> Option<NonZeroU64> {
        limit.map_or(file.server.hot_bytes_max_of(id), |limit| NonZeroU64::new(limit.bytes))
    }
}
