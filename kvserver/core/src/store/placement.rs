//! The place of a store among the groups of its cluster, and the state that they share.
//!
//! *Shared state* is what commands read outside the keys: users, settings, function libraries and
//! the skew of log time. The root has the original, and each partition a copy.
//!
//! ```text
//! placement      the partition, the version of the shared state, then map and seals after their
//!                lengths; from state format 9 on also the layout, as JSON after its length
//! shared state   skew (i64, little-endian), settings, then users and libraries after their lengths
//! ```

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use squall_api::partitions::{Layout, Partition, PartitionMap, SLOTS, Scope, SealPoint};
use squall_script::Catalog;

use super::users::{FindCommands, Users};
use super::{Settings, SnapshotError, Store};
use crate::codec;
use crate::host::io::Read;

/// Replicated state. Below feature level 7, a snapshot omits the default.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placement {
    /// Its scope changes only once, to nothing, when the group splits.
    pub partition: Partition,
    /// Counts the root's changes of the shared state since the first split.
    pub shared_version: u64,
    /// Empty except in the root.
    pub map: Arc<PartitionMap>,
    /// The seals of its ancestors, and then its own if it has split.
    pub seals: Arc<Vec<SealPoint>>,
    /// 0 except in a root that has a layout.
    pub layout_version: u64,
    /// As it was proposed, so that all releases store the same bytes. Invariant: it decodes, unless
    /// `layout_version` is 0.
    encoded_layout: Bytes,
}

impl Default for Placement {
    fn default() -> Self {
        Self {
            partition: Partition::UNSPLIT,
            shared_version: 0,
            map: Arc::default(),
            seals: Arc::default(),
            layout_version: 0,
            encoded_layout: Bytes::new(),
        }
    }
}

impl Placement {
    /// Returns how many stores like this one have a whole database together.
    #[inline]
    pub(crate) fn partitions_per_database(&self) -> usize {
        let (first, last) = self.partition.scope.slots();
        (SLOTS / (last - first + 1)).into()
    }

    /// Whether the store has all keys of its cluster.
    #[inline]
    pub fn has_everything(&self) -> bool {
        self.partition.scope == Scope::EVERYTHING
    }

    /// Whether the group has passed its keys to its children.
    #[inline]
    pub fn is_sealed(&self) -> bool {
        self.partition.scope == Scope::NOTHING
    }

    /// Whether no split was ever planned.
    #[inline]
    pub fn is_unsplit(&self) -> bool {
        self.has_everything() && self.map.splits.is_empty()
    }

    /// Whether it is unsplit, and has no layout.
    #[inline]
    pub fn is_default(&self) -> bool {
        self.is_unsplit() && self.layout_version == 0
    }

    /// Decodes the layout. Without one, returns the default.
    pub fn layout(&self) -> Layout {
        serde_json::from_slice(&self.encoded_layout).unwrap_or_default()
    }

    /// Returns `None`, without effect, if the layout is malformed.
    pub(crate) fn set_layout(&mut self, encoded: &[u8]) -> Option<()> {
        let layout: Layout = serde_json::from_slice(encoded).ok()?;
        self.layout_version = layout.version;
        self.encoded_layout = Bytes::copy_from_slice(if layout.exists() { encoded } else { &[] });
        Some(())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.partition.encode().to_vec();
        codec::put_varint(&mut out, self.shared_version);
        codec::put_bytes(&mut out, &self.map.encode());
        codec::put_bytes(&mut out, &SealPoint::encode_all(&self.seals));
        out
    }

    /// Appends what [`Self::read_layout`] reads.
    pub(crate) fn encode_layout(&self, out: &mut Vec<u8>) {
        codec::put_bytes(out, &self.encoded_layout);
    }

    pub(crate) fn read(input: &mut impl Read) -> Result<Self, SnapshotError> {
        const DAMAGED: SnapshotError = SnapshotError::Damaged("the partition cannot be understood");
        let partition = Partition::decode(codec::read_array(input)?).ok_or(DAMAGED)?;
        let shared_version = codec::read_varint(input)?;
        let map = PartitionMap::decode(&codec::read_bytes(input, u64::MAX)?).ok_or(DAMAGED)?;
        let seals = SealPoint::decode_all(&codec::read_bytes(input, u64::MAX)?).ok_or(DAMAGED)?;
        let (map, seals) = (Arc::new(map), Arc::new(seals));
        Ok(Self { partition, shared_version, map, seals, ..Self::default() })
    }

    /// Reads what follows [`Self::read`] in the formats with a layout, which may be empty.
    pub(crate) fn read_layout(&mut self, input: &mut impl Read) -> Result<(), SnapshotError> {
        let encoded = codec::read_bytes(input, u64::MAX)?;
        if encoded.is_empty() {
            return Ok(());
        }
        self.set_layout(&encoded)
            .filter(|()| self.layout_version > 0)
            .ok_or(SnapshotError::Damaged("the layout cannot be understood"))
    }
}

impl Store {
    #[doc(hidden)]
    #[inline]
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Records that the root's shared state may have changed.
    pub(crate) fn count_shared_change(&mut self) {
        self.skip_shared_versions(1);
    }

    pub(crate) fn skip_shared_versions(&mut self, count: u64) {
        if self.placement.is_sealed() && self.placement.partition.group.is_root() {
            self.placement.shared_version = self.placement.shared_version.saturating_add(count);
        }
    }

    #[doc(hidden)]
    pub fn encode_shared(&self) -> Vec<u8> {
        let mut out = self.skew_ms.to_le_bytes().to_vec();
        self.settings.encode(self.level, &mut out);
        codec::put_bytes(&mut out, &self.users.encode());
        let mut libraries = Vec::new();
        Catalog::default().with_libraries_of(&self.scripts).encode(&mut libraries);
        codec::put_bytes(&mut out, &libraries);
        out
    }

    /// Replaces the shared state by a newer one. Returns `None`, without effect, if it is
    /// malformed.
    pub(crate) fn adopt_shared(
        &mut self,
        version: u64,
        encoded: &[u8],
        find_commands: FindCommands,
    ) -> Option<()> {
        if version <= self.placement.shared_version {
            return Some(());
        }
        self.set_shared(version, encoded, find_commands)
    }

    /// As [`Self::adopt_shared`], whatever the version is.
    pub(crate) fn set_shared(
        &mut self,
        version: u64,
        mut encoded: &[u8],
        find_commands: FindCommands,
    ) -> Option<()> {
        let skew_ms = i64::from_le_bytes(codec::read_array(&mut encoded).ok()?);
        let settings = Settings::read(&mut encoded).ok()?;
        let users = Users::decode(codec::take_slice(&mut encoded)?, find_commands)?;
        let libraries = Catalog::decode(codec::take_slice(&mut encoded)?)?;
        (self.skew_ms, self.settings, self.users) = (skew_ms, settings, users);
        self.scripts = core::mem::take(&mut self.scripts).with_libraries_of(&libraries);
        self.placement.shared_version = version;
        self.update_accounts();
        Some(())
    }
}
