//! The groups of a stream. Each write needs their total size, so it is kept up to date.

use alloc::sync::Arc;

use super::group::Group;
use super::named::Named;

/// The memory accounted to some groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    /// Without names.
    pub bytes: usize,
    /// The names of the groups and of their consumers.
    pub name_bytes: usize,
}

impl Size {
    fn add(&mut self, name: &[u8], group: &Group) {
        self.bytes += group.bytes();
        self.name_bytes += name.len() + group.name_bytes();
    }

    fn subtract(&mut self, name: &[u8], group: &Group) {
        self.bytes -= group.bytes();
        self.name_bytes -= name.len() + group.name_bytes();
    }
}

/// The groups of a stream, with their total size.
#[derive(Clone, Debug, Default)]
pub(super) struct Groups {
    by_name: Named<Group>,
    /// The group that [`Groups::open`] has returned last, whose size may have changed since.
    opened: Option<Arc<[u8]>>,
    /// Invariant: the size of all groups but that one.
    others: Size,
}

impl Groups {
    pub fn by_name(&self) -> &Named<Group> {
        &self.by_name
    }

    pub fn size(&self) -> Size {
        let mut size = self.others;
        if let Some(name) = &self.opened {
            size.add(name, &self.by_name[name]);
        }
        size
    }

    /// Returns a group for a change; creates it if it is absent.
    pub fn open(&mut self, name: &[u8]) -> &mut Group {
        if self.opened.as_deref() != Some(name) {
            self.others = self.size();
            let name = Arc::<[u8]>::from(name);
            match self.by_name.get(&name) {
                Some(group) => self.others.subtract(&name, group),
                None => self.by_name.insert_mut(name.clone(), Group::default()),
            }
            self.opened = Some(name);
        }
        self.by_name.get_mut(name).expect("the opened group exists")
    }

    /// Returns whether the group existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        // Opening takes it out of the total.
        let existed = self.by_name.contains_key(name);
        self.open(name);
        self.opened = None;
        self.by_name.remove_mut(name);
        existed
    }

    /// Changes all groups in their order, until `change` returns `None`.
    pub fn change_all(&mut self, mut change: impl FnMut(&mut Group) -> Option<()>) -> Option<()> {
        self.by_name.clone().keys().try_for_each(|name| change(self.open(name)))
    }
}

impl From<Named<Group>> for Groups {
    fn from(by_name: Named<Group>) -> Self {
        let mut others = Size::default();
        by_name.iter().for_each(|(name, group)| others.add(name, group));
        Self { by_name, opened: None, others }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_size_equals_the_sum_of_the_groups() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut groups = Groups::default();
        for round in 0..500 {
            let name = vec![b'g'; random.usize(..6)];
            let consumer = vec![b'c'; random.usize(..6)];
            match random.u8(..4) {
                0 => _ = groups.remove(&name),
                1 => _ = groups.open(&name).remove_consumer(&consumer),
                _ => _ = groups.open(&name).touch(&consumer, round),
            }
            assert_eq!(groups.size(), Groups::from(groups.by_name.clone()).size());
        }
    }

    #[test]
    fn change_after_a_clone_copies_no_other_consumer() {
        let mut groups = Groups::default();
        for name in [&b"idle"[..], b"me"] {
            groups.open(b"g").touch(name, 1);
        }
        let before = groups.clone();
        groups.open(b"g").touch(b"me", 2);
        let [old, new] = [&before, &groups].map(|groups| groups.by_name[&b"g"[..]].consumers());
        assert!(core::ptr::eq(&old[&b"idle"[..]], &new[&b"idle"[..]]));
        assert_eq!([old, new].map(|consumers| consumers[&b"me"[..]].seen_ms), [1, 2]);
    }
}
