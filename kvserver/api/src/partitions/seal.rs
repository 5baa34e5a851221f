//! Where in its log a group has split. An archive joins the logs of parent and children there.

use super::{GroupId, Split};

/// The entry that has passed a group's keys to its children. A restored cluster has 0 as the index
/// and the time of the splits that it has begun with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SealPoint {
    /// Invariant: `parent < first_child <= last_child`.
    pub parent: GroupId,
    pub first_child: GroupId,
    pub last_child: GroupId,
    /// The children's logs continue after this entry.
    pub index: u64,
    /// The latest time of the parent's entries up to this one.
    pub unix_ms: u64,
}

impl SealPoint {
    /// The three groups as bytes, and then index and time as little-endian `u64`.
    const BYTES: usize = 19;

    /// Takes the parent, the first and the last child. Returns `None` unless they ascend.
    pub fn new(groups: [u8; 3], index: u64, unix_ms: u64) -> Option<Self> {
        let [Some(parent), Some(first_child), Some(last_child)] = groups.map(GroupId::new) else {
            return None;
        };
        let seal = Self { parent, first_child, last_child, index, unix_ms };
        (parent < first_child && first_child <= last_child).then_some(seal)
    }

    /// Returns `None` for a split without children.
    pub fn of(split: &Split, index: u64, unix_ms: u64) -> Option<Self> {
        let children = || split.children.iter().map(|child| child.group);
        Self::new(
            [split.parent, children().min()?, children().max()?].map(u8::from),
            index,
            unix_ms,
        )
    }

    pub fn children(self) -> impl Iterator<Item = GroupId> {
        (u8::from(self.first_child)..=u8::from(self.last_child)).filter_map(GroupId::new)
    }

    pub fn has_child(self, group: GroupId) -> bool {
        (self.first_child..=self.last_child).contains(&group)
    }

    pub fn encode_all(seals: &[Self]) -> Vec<u8> {
        let mut out = Vec::new();
        for seal in seals {
            out.extend([seal.parent, seal.first_child, seal.last_child].map(u8::from));
            out.extend(seal.index.to_le_bytes());
            out.extend(seal.unix_ms.to_le_bytes());
        }
        out
    }

    /// Returns `None` for what [`Self::encode_all`] does not produce.
    pub fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let (seals, []) = bytes.as_chunks::<{ Self::BYTES }>() else { return None };
        let decode = |seal: &[u8; Self::BYTES]| {
            let (groups, numbers) = seal.split_first_chunk()?;
            let [index, unix_ms] = numbers.as_chunks().0 else { return None };
            Self::new(*groups, u64::from_le_bytes(*index), u64::from_le_bytes(*unix_ms))
        };
        seals.iter().map(decode).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seals_round_trip_and_their_groups_ascend() {
        let seals = [[0, 1, 3], [2, 4, 5]].map(|groups| SealPoint::new(groups, 7, 9).unwrap());
        let encoded = SealPoint::encode_all(&seals);
        assert_eq!(SealPoint::decode_all(&encoded), Some(seals.to_vec()));
        assert_eq!(SealPoint::decode_all(&encoded[1..]), None);
        assert_eq!(Vec::from_iter(seals[0].children().map(u8::from)), [1, 2, 3]);
        for groups in [[1, 1, 2], [0, 2, 1], [0, 1, 200]] {
            assert_eq!(SealPoint::new(groups, 7, 9), None);
        }
    }
}
