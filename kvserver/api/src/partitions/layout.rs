//! The root's record of which nodes are to have each partition. The actual members of a partition
//! are in its own log, and follow this record.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{DATABASES, GroupId, Scope, Setting, SettingValues};

/// The most replicas of a partition at one site.
pub const REPLICAS_MAX: u8 = 9;
/// The weight of a node unless an operator sets one.
pub const WEIGHT_DEFAULT: u32 = 100;
pub const WEIGHT_MAX: u32 = 10_000;
/// The longest name of a rack or a site.
pub const RACK_BYTES_MAX: usize = 63;

/// The default stands for a cluster without a layout, in which every node has every group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Layout {
    /// Counts the changes.
    pub version: u64,
    /// By database: the replicas at each site. Invariant: 1 to [`REPLICAS_MAX`], unless `version`
    /// is 0.
    pub replicas: [u8; DATABASES as usize],
    pub nodes: BTreeMap<u64, NodeRecord>,
    /// By partition. Invariant: a node has at most one assignment in each. A new partition is
    /// missing for a moment; see [`Self::assignments`].
    pub groups: BTreeMap<GroupId, Vec<Assignment>>,
    /// The balancer begins no step.
    pub is_paused: bool,
    /// From `kvctl config set`. It and the next two fields are empty below feature level 7.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub chosen: SettingValues,
    /// See [`value_of_files`](super::value_of_files).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub of_files: SettingValues,
    /// The latest recovery of each partition that has had one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rebuilds: BTreeMap<GroupId, Rebuild>,
}

/// A new start of a partition that has lost its quorum, from a state that one node has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebuild {
    /// The epoch of that node's assignment.
    pub epoch: u64,
    /// The entry after which the new log begins. It also identifies the state.
    pub index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRecord {
    /// The disk that the record is about; 0 until the root knows it.
    pub incarnation: u64,
    /// From `kvctl node set`. It overrides `configured_rack`.
    pub rack: Option<String>,
    /// From the node's own file, as is `site` unless that is chosen.
    pub configured_rack: Option<String>,
    pub site: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_site_chosen: bool,
    /// From `kvctl config set --node`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub chosen: SettingValues,
    /// The node's share of the replicas is proportional to it. Invariant: 1 to [`WEIGHT_MAX`].
    pub weight: u32,
    pub is_draining: bool,
    /// It was silent for `lost_after_ms`, and has not returned.
    pub is_lost: bool,
}

impl Default for NodeRecord {
    fn default() -> Self {
        Self {
            incarnation: 0,
            rack: None,
            configured_rack: None,
            site: None,
            is_site_chosen: false,
            chosen: SettingValues::new(),
            weight: WEIGHT_DEFAULT,
            is_draining: false,
            is_lost: false,
        }
    }
}

impl NodeRecord {
    pub fn effective_rack(&self) -> Option<&str> {
        self.rack.as_deref().or(self.configured_rack.as_deref())
    }
}

/// Checks the name of a rack or a site, such as `eu-west-1a` or `Rack 2`.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_place_name(name: &str) -> Result<(), String> {
    let is_plain = |it: char| it.is_alphanumeric() || " .-_".contains(it);
    if name.is_empty() || name.trim() != name || !name.chars().all(is_plain) {
        return Err(format!(
            "`{name}` is not a name of letters, digits, `.`, `-`, `_` and inner spaces"
        ));
    }
    Ok(())
}

/// A node's place in a partition. The node keeps the replica's files for as long as it has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub node: u64,
    /// The version of the layout that has created it; 0 if it dates from the first split or from a
    /// restore. The children of a split inherit it.
    pub epoch: u64,
    pub state: AssignmentState,
    /// An operator has chosen the node, so the replica does not move only for the balance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pinned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AssignmentState {
    /// The node receives the data, and may not vote yet.
    Joining,
    Settled,
    /// The node stays a member until the joining ones have taken its place.
    Leaving,
}

impl Assignment {
    /// Returns the assignment of a node that has had the partition from its start.
    pub fn founding(node: u64) -> Self {
        Self { node, epoch: 0, state: AssignmentState::Settled, is_pinned: false }
    }

    /// Whether the node is to be a member once the current change has ended.
    pub fn is_wanted(&self) -> bool {
        self.state != AssignmentState::Leaving
    }
}

/// Returns the incarnation with which a node takes an assignment. A replica that was deleted has
/// forgotten its votes, so a later one on the same disk must be another member. The result is 0
/// only for 0, which stands for an unknown disk.
pub fn incarnation_of_assignment(of_node: u64, epoch: u64) -> u64 {
    if of_node == 0 { 0 } else { of_node.wrapping_add(epoch).max(1) }
}

impl Layout {
    pub fn exists(&self) -> bool {
        self.version > 0
    }

    /// Returns the assignments of a partition. One that is not listed yet has those of its
    /// `parent`. With `None`, every member of the root has a [founding
    /// assignment](Assignment::founding).
    pub fn assignments(&self, group: GroupId, parent: GroupId) -> Option<&[Assignment]> {
        self.groups.get(&group).or(self.groups.get(&parent)).map(Vec::as_slice)
    }

    /// The released name of [`Self::assignments`].
    #[deprecated = "use `assignments`"]
    pub fn seats(&self, group: GroupId, parent: GroupId) -> Option<&[Assignment]> {
        self.assignments(group, parent)
    }

    /// Returns the replicas of a partition at each site: the most that any of its databases has.
    pub fn replicas_of(&self, scope: Scope) -> u8 {
        let of_database = |database: u8| self.replicas[usize::from(database)];
        scope.databases().iter().map(of_database).max().unwrap_or(0)
    }

    /// Returns what an operator has set for a node, or else for all nodes.
    pub fn chosen_for(&self, node: u64, setting: Setting) -> Option<u64> {
        let own = self.nodes.get(&node).and_then(|record| record.chosen.get(&setting));
        own.or(self.chosen.get(&setting)).copied()
    }

    /// Whether any replica joins or leaves.
    pub fn is_moving(&self) -> bool {
        self.groups
            .values()
            .flatten()
            .any(|assignment| assignment.state != AssignmentState::Settled)
    }
}
