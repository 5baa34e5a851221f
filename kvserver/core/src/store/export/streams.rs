//! The commands that turn one stream into another, with its groups and pending entries.
//!
//! Redis claims only an entry that exists. So deletions come last, and a placeholder stands in for
//! an entry that was delivered and deleted between the two views. No command sets the times of
//! consumers.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::commands::{KeyCommands, word};
use crate::host::io;
use crate::store::rdb::Dumper;
use crate::store::types::stream::{Group, Id, Pending};
use crate::store::types::{Contents, Stream};

pub(super) struct StreamChange<'a> {
    old: &'a Stream,
    new: &'a Stream,
    /// The ids of the new pending entries that neither stream has.
    placeholders: BTreeSet<Id>,
    dumper: Dumper,
}

/// Returns the pending entries of `new` that `old` lacks, or has in another state.
fn claims<'a>(old: &'a Group, new: &'a Group) -> impl Iterator<Item = Pending<'a>> {
    let state = |pending: Pending<'a>| (pending.consumer, pending.delivered_ms, pending.deliveries);
    new.unshared_pending(old)
        .filter(move |pending| old.pending(pending.id).map(state) != Some(state(*pending)))
}

/// Whether `XSETID` accepts the stream's counters. `RESTORE` and older servers accept more.
pub(super) fn has_valid_counters(stream: &Stream) -> bool {
    let counters = stream.counters();
    let mut pending = stream.groups().filter_map(|(_, group)| group.pending_bounds());
    counters.entries_added >= stream.len() as u64
        && counters.max_deleted_id <= counters.last_id
        && pending.all(|(_, highest)| highest <= counters.last_id)
}

impl<'a> StreamChange<'a> {
    pub fn create(new: &Stream, dumper: Dumper, out: &mut KeyCommands) -> io::Result<()> {
        if new.len() == 0 {
            out.send("XGROUP CREATE", &[b"export", b"0", b"MKSTREAM"])?;
            out.send("XGROUP DESTROY", &[b"export"])?;
        }
        StreamChange::new(&Stream::default(), new, dumper).write(out)
    }

    /// Returns `None` if `new` does not continue `old`: entries can only be appended.
    pub fn plan(old: &'a Stream, new: &'a Stream, dumper: Dumper) -> Option<Self> {
        let (before, after) = (old.counters(), new.counters());
        let mut earlier = new.unshared(old).take_while(|entry| entry.id <= before.last_id);
        let change = Self::new(old, new, dumper);
        let continues = has_valid_counters(new)
            && before.last_id <= after.last_id
            && before.max_deleted_id <= after.max_deleted_id
            && change.placeholders.first().is_none_or(|id| *id > before.last_id)
            && earlier
                .all(|entry| old.get(entry.id).is_some_and(|old| old.fields().eq(entry.fields())));
        continues.then_some(change)
    }

    fn new(old: &'a Stream, new: &'a Stream, dumper: Dumper) -> Self {
        let no_group = Group::default();
        let mut placeholders = BTreeSet::new();
        for (name, group) in new.groups() {
            let ids = claims(old.group(name).unwrap_or(&no_group), group).map(|claim| claim.id);
            placeholders.extend(ids.filter(|id| new.get(*id).or(old.get(*id)).is_none()));
        }
        Self { old, new, placeholders, dumper }
    }

    pub fn write(&self, out: &mut KeyCommands) -> io::Result<()> {
        let Self { old, new, .. } = self;
        self.append(out)?;
        for (name, _) in old.groups().filter(|(name, _)| new.group(name).is_none()) {
            out.send("XGROUP DESTROY", &[name])?;
        }
        for (name, group) in new.groups() {
            if old.group(name).is_none() {
                out.send("XGROUP CREATE", &[name, b"0"])?;
            }
            self.change_group(name, old.group(name).unwrap_or(&Group::default()), group, out)?;
        }
        self.delete(out)?;

        let counters = new.counters();
        let [last, deleted] = [counters.last_id, counters.max_deleted_id].map(word);
        let added = word(counters.entries_added);
        out.send("XSETID", &[&last, b"ENTRIESADDED", &added, b"MAXDELETEDID", &deleted])?;
        // After the counters, to which Redis 8 limits the entries that a group has read.
        let position = |group: &Group| (group.last_id, group.entries_read);
        for (name, group) in new.groups() {
            if old.group(name).map(position) != Some(position(group)) {
                let read = group.entries_read.map_or(word(-1), word);
                out.send("XGROUP SETID", &[name, &word(group.last_id), b"ENTRIESREAD", &read])?;
            }
        }
        Ok(())
    }

    fn append(&self, out: &mut KeyCommands) -> io::Result<()> {
        let add_placeholder =
            |id: &Id, out: &mut KeyCommands| out.send("XADD", &[&word(id), b"deleted", b"yes"]);
        let mut placeholders = self.placeholders.iter().peekable();
        for entry in self.new.after(self.old.counters().last_id) {
            while let Some(id) = placeholders.next_if(|id| **id < entry.id) {
                add_placeholder(id, out)?;
            }
            let id = word(entry.id);
            let mut arguments: Vec<&[u8]> = vec![&id];
            for field in entry.fields() {
                arguments.push(field);
            }
            out.send("XADD", &arguments)?;
        }
        placeholders.try_for_each(|id| add_placeholder(id, out))
    }

    fn change_group(
        &self,
        name: &[u8],
        old: &Group,
        new: &Group,
        out: &mut KeyCommands,
    ) -> io::Result<()> {
        for (command, own, other) in
            [("XGROUP DELCONSUMER", old, new), ("XGROUP CREATECONSUMER", new, old)]
        {
            for consumer in own.consumers().keys() {
                if !other.consumers().contains_key(consumer) {
                    out.send(command, &[name, consumer])?;
                }
            }
        }
        let gone = old.unshared_pending(new).filter(|pending| new.pending(pending.id).is_none());
        out.send_all("XACK", &[name], gone.map(|pending| [word(pending.id)]))?;
        for Pending { id, delivered_ms, deliveries, consumer } in claims(old, new) {
            let [time, count] = [self.dumper.to_unix_ms(delivered_ms), deliveries].map(word);
            let claim: [&[u8]; 4] = [name, consumer, b"0", &word(id)];
            let options: [&[u8]; 6] = [b"TIME", &time, b"RETRYCOUNT", &count, b"FORCE", b"JUSTID"];
            out.send("XCLAIM", &[&claim[..], &options].concat())?;
        }
        // On the other server, a consumer without a name owns the released entries.
        let has_nameless =
            |group: &Group| group.released_len() > 0 || group.consumers().contains_key(&b""[..]);
        if old.released_len() > 0 && !has_nameless(new) {
            out.send("XGROUP DELCONSUMER", &[name, b""])?;
        }
        Ok(())
    }

    /// Trims where it can, because `XDEL` raises a counter that `XSETID` cannot reset to 0.
    fn delete(&self, out: &mut KeyCommands) -> io::Result<()> {
        let Self { old, new, .. } = self;
        let Some(first) = new.first() else { return out.send("XTRIM", &[b"MAXLEN", b"0"]) };
        out.send("XTRIM", &[b"MINID", &word(first.id)])?;
        let ids = old.unshared(new).map(|entry| entry.id).chain(self.placeholders.iter().copied());
        let gone = ids.filter(|id| *id > first.id && new.get(*id).is_none());
        out.send_all("XDEL", &[], gone.map(|id| [word(id)]))
    }
}
