//! This node's view of the other members, and its messages to and from them.
//!
//! Every batch of Raft messages also carries its sender's address, origin, clocks and disk-full
//! flag; `transport.rs` passes each to the file that keeps it. Nothing here executes a request.

mod broadcast;
mod clock;
mod disk_admission;
mod feature_levels;
mod inbox;
mod leader_watch;
mod lost_values;
mod member_changes;
mod member_checks;
mod members;
mod names;
mod origin;
mod pace;
mod peer;
mod peers;
mod sites;
mod snapshots;
mod transport;
pub(crate) mod wire;

pub(super) use self::broadcast::Broadcast;
pub(super) use self::clock::{Clock, Hosts, Purpose, is_clock_off};
pub(super) use self::disk_admission::DiskAdmission;
pub(super) use self::feature_levels::FeatureLevels;
pub(super) use self::inbox::{Carrier, Inbox};
pub(super) use self::leader_watch::LeaderWatch;
pub(super) use self::lost_values::{ValueRequests, serve_lost_value};
pub(super) use self::member_changes::{MajorityCheck, MemberChanges};
pub(super) use self::member_checks::{MemberChecks, PartitionChecks};
pub(super) use self::members::{Members, reported_peer_role};
pub(crate) use self::origin::REVISIONS_SKIPPED;
pub(super) use self::origin::{Origins, has_no_data};
pub(super) use self::pace::{Copies, Pace};
pub(super) use self::peers::{Peers, PeersOwner};
pub(super) use self::sites::{GroupProgress, Lag, Report, ReportResponse, Sites};
pub(super) use self::snapshots::{ChunkSizes, receive_snapshot_chunk};
pub(super) use self::transport::RaftTransport;
