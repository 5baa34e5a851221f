//! The commands that nodes send to a group to split it, to copy the shared state, and to record the
//! layout.

use alloc::sync::Arc;

use squall_api::partitions::{Layout, PartitionMap, Split};
use squall_raft_core::Membership;
use squall_raft_core::types::NodeId;

use super::prelude::*;
use super::{Call, Internal, acl};

const MALFORMED: Frame = Frame::error("ERR the description of the partitions is malformed");

/// The entry that ends a group's work, and starts its children.
#[derive(Clone, Debug)]
pub struct Seal {
    pub split: Split,
    /// The first configuration of each child.
    pub members: Membership,
    /// For each child, the node that campaigns first.
    pub candidates: Vec<NodeId>,
}

impl Seal {
    /// Returns the call `seal split members candidate ...`.
    pub fn to_call(&self) -> Call {
        let mut split = Vec::new();
        self.split.encode(&mut split);
        let candidates = self.candidates.iter().map(|id| id.to_string().into());
        Call::internal(
            Internal::Seal,
            [split.into(), self.members.encode()].into_iter().chain(candidates),
        )
    }

    fn parse(args: &[Bytes]) -> Option<Self> {
        let split = Split::take(&mut &args[1][..])?;
        let candidates = args[3..].iter().map(|id| text(id).parse().ok());
        let candidates: Vec<NodeId> = candidates.collect::<Option<_>>()?;
        let members = Membership::decode(&args[2])?;
        (candidates.len() == split.children.len()).then_some(Self { split, members, candidates })
    }
}

/// `seal`. The state machine splits after the request. A repetition changes nothing.
pub fn seal(args: &[Bytes]) -> Parsed<impl Update> {
    let seal = Seal::parse(args).ok_or(MALFORMED)?;
    Ok(move |db: &mut Writer| {
        let placement = &db.store.placement;
        ensure!(seal.split.parent == placement.partition.group, MALFORMED);
        if !placement.is_sealed() {
            ensure!(seal.split.covers(placement.partition.scope), MALFORMED);
            db.seal = Some(seal.into());
        }
        Ok(Frame::OK)
    })
}

/// `remap old new` replaces the root's map if that equals `old`, and replies whether it has.
pub fn remap(args: &[Bytes]) -> Parsed<impl Update> {
    let decode = |argument: &Bytes| PartitionMap::decode(argument).ok_or(MALFORMED);
    let (old, new) = (decode(&args[1])?, decode(&args[2])?);
    Ok(move |db: &mut Writer| {
        let placement = &mut db.store.placement;
        let is_current = placement.partition.group.is_root() && *placement.map == old;
        if is_current {
            placement.map = Arc::new(new);
        }
        Ok(Frame::Integer(is_current.into()))
    })
}

/// Returns the argument of `relayout`.
pub fn encode_layout(layout: &Layout) -> Bytes {
    serde_json::to_vec(layout).expect("the keys of its maps are numbers").into()
}

/// `relayout map-version layout` replaces the root's layout if the new one has the next version,
/// and the map still has this one. It replies whether it has.
pub fn relayout(args: &[Bytes]) -> Parsed<impl Update> {
    let map_version = count(&args[1])?;
    let version = serde_json::from_slice::<Layout>(&args[2]).map_err(|_| MALFORMED)?.version;
    Ok(move |db: &mut Writer| {
        let placement = &mut db.store.placement;
        let is_next = placement.partition.group.is_root()
            && placement.map.version() == map_version
            && placement.layout_version.checked_add(1) == Some(version);
        if is_next {
            placement.set_layout(&args[2]).ok_or(MALFORMED)?;
        }
        Ok(Frame::Integer(is_next.into()))
    })
}

/// `skip count` follows a takeover. It passes over the revisions, the unique numbers and the
/// versions of the shared state that lost writes may have had.
pub fn skip(args: &[Bytes]) -> Parsed<impl Update> {
    let count = count(&args[1])? as u64;
    Ok(move |db: &mut Writer| {
        db.store.skip_revisions(count);
        db.store.skip_shared_versions(count);
        db.store.has_skipped = true;
        Ok(Frame::OK)
    })
}

/// `shared` replies with the version of the shared state and, after a split, with its encoding.
pub fn shared(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        let placement = &db.store.placement;
        let encoded = (!placement.has_everything()).then(|| Bytes::from(db.store.encode_shared()));
        Ok(array![placement.shared_version, Frame::from(encoded)])
    })
}

/// `share version state` replaces a partition's shared state by a newer one.
pub fn share(args: &[Bytes]) -> Parsed<impl Update> {
    let version = count(&args[1])? as u64;
    Ok(move |db: &mut Writer| {
        db.store.adopt_shared(version, &args[2], acl::find_commands).ok_or(MALFORMED)?;
        Ok(Frame::OK)
    })
}
