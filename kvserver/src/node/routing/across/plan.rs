//! Divides the commands of a request among the partitions, and makes its replies of theirs. It has
//! no clock, lock or socket.
//!
//! A command goes into the pieces unread, unless its replacement depends on the data. Then the
//! partitions' drafts run the writes so far, and the probes of that command.

use std::collections::{BTreeMap, BTreeSet};

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{
    Batch, Call, Guard, Located, Merge, Replacement, Setup, flag, guarded,
};
use squall_kvserver_core::host::paced;
use squall_resp::Frame;

use super::driver::{Setback, argument_bytes};
use super::spread::{Spread, commands_of, selects, spread};
use crate::node::routing::merge::merge_replies;
use crate::node::routing::routes::Routes;

const TOO_LARGE: Frame = Frame::error(
    "ERR the request would write too much across partitions; give its keys one hash tag, or raise \
     value_bytes_max",
);

/// Has the draft of each partition run a transaction, and returns its written bytes and reply.
pub(super) type RunInDrafts<'a> =
    &'a mut dyn FnMut(Vec<(GroupId, Batch)>) -> Result<Vec<(u64, Frame)>, Setback>;

/// Where the reply to a command comes from. A partition's replies are in the order of its calls.
enum Source {
    Select,
    One(GroupId),
    /// The partition of each key.
    ByKey(Vec<GroupId>),
    Each(Vec<GroupId>, Merge),
    Replaced(Replacement),
}

pub(super) struct Plan<'a> {
    routes: &'a Routes,
    request: &'a Batch,
    /// One for each command.
    sources: Vec<Source>,
    /// Invariant: not empty.
    pieces: BTreeMap<GroupId, Piece>,
    /// What the drafts have written.
    drafted_bytes: u64,
    /// See [`Call::drafted`].
    last_call: Option<Call>,
}

/// The calls of one partition.
#[derive(Default)]
struct Piece {
    calls: Vec<Located>,
    /// Its draft has the effects of this many.
    drafted: usize,
    /// The size of the replacements among the others.
    replacement_bytes: u64,
    /// The others include a write of the client, which may be of any size.
    has_unmeasured_write: bool,
}

impl Piece {
    /// Returns the writes that its draft lacks, and must now get.
    fn take_undrafted(&mut self) -> Vec<Located> {
        (self.replacement_bytes, self.has_unmeasured_write) = (0, false);
        let new = &self.calls[std::mem::replace(&mut self.drafted, self.calls.len())..];
        new.iter().filter(|(_, call)| !call.is_query()).cloned().collect()
    }
}

/// Returns the calls with a `SELECT` before each change of the database.
fn with_selects<'a>(calls: impl IntoIterator<Item = &'a Located>, mut selected: u8) -> Vec<Call> {
    let mut all = Vec::new();
    for (database, call) in paced(calls) {
        if std::mem::replace(&mut selected, *database) != *database {
            all.push(Call::of("select", &[database.to_string().into()]));
        }
        all.push(call.clone());
    }
    all
}

/// Drops the replies to the `SELECT`s of [`with_selects`].
fn without_selects<'a>(
    calls: impl IntoIterator<Item = &'a Located>,
    mut selected: u8,
    replies: Vec<Frame>,
) -> impl Iterator<Item = Frame> {
    let mut replies = replies.into_iter();
    calls.into_iter().map_while(move |(database, _)| {
        replies.nth(usize::from(std::mem::replace(&mut selected, *database) != *database))
    })
}

fn as_transaction(batch: Batch, guards: Vec<Guard>) -> Batch {
    let transaction = guarded(batch.database, guards.into_iter(), batch.calls);
    Batch { calls: vec![transaction.expect("the table has the command")], ..batch }
}

/// Returns the transactions that test the watched keys of each partition.
pub(super) fn guards_by_group(routes: &Routes, request: &Batch) -> Vec<(GroupId, Batch)> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for guard in paced(request.calls[0].guards(request.database)) {
        all.entry(routes.group_of_key(guard.database, &guard.key)).or_default().push(guard);
    }
    all.into_iter().map(|(group, own)| (group, as_transaction(Batch::default(), own))).collect()
}

impl<'a> Plan<'a> {
    /// Makes a piece for each of `groups`, which are those of `keys_by_group`.
    pub fn new(
        routes: &'a Routes,
        request: &'a Batch,
        groups: impl Iterator<Item = GroupId>,
        setup: &Setup,
        drafts: RunInDrafts,
    ) -> Result<Self, Setback> {
        let pieces = BTreeMap::from_iter(groups.map(|group| (group, Piece::default())));
        let home = *pieces.keys().next().expect("the request uses keys");
        let mut plan = Self {
            routes,
            request,
            sources: Vec::new(),
            pieces,
            drafted_bytes: 0,
            last_call: None,
        };
        let mut has_replaced_write = false;
        for command @ (database, call) in commands_of(request) {
            let mut add = |group| plan.add(group, (database, call.clone()));
            let source = match spread(routes, command).expect("`keys_by_group` has checked it") {
                Spread::Nowhere => Source::Select,
                Spread::Anywhere => Source::One(add(home)),
                Spread::One(group) => Source::One(add(group)),
                Spread::Each(databases, merge) => {
                    Source::Each(routes.groups_of(databases).map(add).collect(), merge)
                }
                Spread::ByKey => Source::ByKey(plan.add_by_key(command)),
                Spread::Replaced(composite) => {
                    let replacement =
                        composite.replace(command, setup, &mut |it| plan.probe(it, drafts))?;
                    for call in paced(&replacement.calls) {
                        let piece = plan.piece(plan.group_of(call));
                        piece.replacement_bytes += argument_bytes(&call.1);
                        piece.calls.push(call.clone());
                    }
                    has_replaced_write |= !call.is_query();
                    plan.check_size(setup)?;
                    Source::Replaced(replacement)
                }
            };
            plan.sources.push(source);
        }
        if has_replaced_write {
            plan.complete_drafts(drafts)?;
            plan.check_size(setup)?;
        }
        Ok(plan)
    }

    /// Measures the remaining writes, so that the pieces can run without limits.
    fn complete_drafts(&mut self, drafts: RunInDrafts) -> Result<(), Setback> {
        let unmeasured = self.pieces.iter_mut().filter(|(_, piece)| piece.has_unmeasured_write);
        let writes = unmeasured.map(|(group, piece)| (*group, piece.take_undrafted())).collect();
        self.run_in_drafts(&writes, drafts)?;
        let logged = self.pieces.values().flat_map(|piece| &piece.calls).map(|(_, call)| call);
        let writes =
            logged.chain(self.request.all_calls()).filter(|call| call.spec.has(flag::WRITE));
        self.last_call = Some(Call::drafted(BTreeSet::from_iter(writes.map(|it| it.spec.name))));
        Ok(())
    }

    /// Returns the size of the drafted writes and of the replacements.
    pub fn written_bytes(&self) -> u64 {
        self.drafted_bytes + self.pieces.values().map(|piece| piece.replacement_bytes).sum::<u64>()
    }

    fn check_size(&self, setup: &Setup) -> Result<(), Setback> {
        if self.written_bytes() > setup.copied_bytes_max {
            return Err(Setback::Refused(TOO_LARGE));
        }
        Ok(())
    }

    fn group_of(&self, (database, call): &Located) -> GroupId {
        self.routes.group_of_key(*database, call.keys().next().expect("a replacement has one key"))
    }

    fn piece(&mut self, group: GroupId) -> &mut Piece {
        self.pieces.get_mut(&group).expect("`keys_by_group` has all partitions of the request")
    }

    fn add(&mut self, group: GroupId, call: Located) -> GroupId {
        debug_assert!(!selects(&call.1));
        let piece = self.piece(group);
        piece.has_unmeasured_write |= !call.1.is_query();
        piece.calls.push(call);
        group
    }

    fn add_by_key(&mut self, (database, call): (u8, &Call)) -> Vec<GroupId> {
        let (_, _, args_per_key) = call.spec.key_range();
        let (mut groups, mut args_by_group) = (Vec::new(), BTreeMap::new());
        for of_key in paced(call.args[1..].chunks(args_per_key as usize)) {
            let group = self.routes.group_of_key(database, &of_key[0]);
            let args = args_by_group.entry(group).or_insert_with(|| call.args[..1].to_vec());
            args.extend_from_slice(of_key);
            groups.push(group);
        }
        for (group, args) in args_by_group {
            let own =
                Call::new(call.spec, args).expect("the checked call has a value for each key");
            self.add(group, (database, own));
        }
        groups
    }

    /// Returns the replies that reads would have after the pieces so far.
    fn probe(&mut self, reads: &[Located], drafts: RunInDrafts) -> Result<Vec<Frame>, Setback> {
        let mut by_group = BTreeMap::<GroupId, Vec<Located>>::new();
        for read in paced(reads) {
            let group = self.group_of(read);
            by_group
                .entry(group)
                .or_insert_with(|| self.piece(group).take_undrafted())
                .push(read.clone());
        }
        let mut replies = BTreeMap::new();
        for ((group, calls), all) in by_group.iter().zip(self.run_in_drafts(&by_group, drafts)?) {
            let writes = calls.iter().take_while(|(_, call)| !call.is_query()).count();
            replies.insert(*group, without_selects(calls, 0, all).skip(writes));
        }
        let in_order = paced(reads).map(|read| replies.get_mut(&self.group_of(read))?.next());
        in_order.collect::<Option<_>>().ok_or_else(|| Setback::unexpected(&[]))
    }

    fn run_in_drafts(
        &mut self,
        calls: &BTreeMap<GroupId, Vec<Located>>,
        drafts: RunInDrafts,
    ) -> Result<Vec<Vec<Frame>>, Setback> {
        let batches = calls.iter().map(|(group, calls)| {
            let batch = Batch { calls: with_selects(calls, 0), ..Batch::default() };
            (*group, as_transaction(batch, Vec::new()))
        });
        let mut replies = Vec::new();
        for (bytes, reply) in drafts(batches.collect())? {
            let Frame::Array(all) = reply else { return Err(Setback::unexpected(&[reply])) };
            // The piece would not refuse it, and so differ from the draft.
            let lacks_memory =
                |it: &&Frame| matches!(it, Frame::Error(text) if text.starts_with("OOM"));
            if let Some(error) = all.iter().find(lacks_memory) {
                return Err(Setback::Refused(error.clone()));
            }
            self.drafted_bytes += bytes;
            replies.push(all);
        }
        Ok(replies)
    }

    /// Returns each partition's calls, in the order of the groups.
    pub fn reads(&self) -> impl Iterator<Item = (GroupId, Batch)> {
        let Batch { ref caller, database, protocol, is_untouching, .. } = *self.request;
        self.pieces.iter().map(move |(group, piece)| {
            let (caller, calls) = (caller.clone(), with_selects(&piece.calls, database));
            (*group, Batch { caller, database, protocol, is_untouching, calls, ..Batch::default() })
        })
    }

    /// As [`Self::reads`], with the calls in one transaction.
    pub fn pieces(&self) -> impl Iterator<Item = (GroupId, Batch)> {
        self.reads().map(|(group, mut batch)| {
            batch.calls.extend(self.last_call.clone());
            (group, as_transaction(batch, Vec::new()))
        })
    }

    /// Returns the request's replies from those of each partition; `None` if some are missing.
    pub fn join(&self, of_pieces: Vec<Vec<Frame>>, setup: &Setup) -> Option<Vec<Frame>> {
        let mut by_group = BTreeMap::new();
        for ((group, piece), replies) in self.pieces.iter().zip(of_pieces) {
            by_group.insert(*group, without_selects(&piece.calls, self.request.database, replies));
        }
        let mut next_of = |group: &GroupId| by_group.get_mut(group)?.next();
        let mut replies = Vec::with_capacity(self.sources.len());
        for (command @ (_, call), source) in commands_of(self.request).zip(&self.sources) {
            replies.push(match source {
                Source::Select => Frame::OK,
                Source::One(group) => next_of(group)?,
                Source::ByKey(groups) => join_by_key(call, groups, &mut next_of)?,
                Source::Each(groups, merge) => {
                    let all = groups.iter().map(&mut next_of).collect::<Option<_>>()?;
                    merge_replies(*merge, call, all)
                }
                Source::Replaced(replacement) => {
                    let all = replacement.calls.iter().map(|call| next_of(&self.group_of(call)));
                    replacement.reply(command, setup, all.collect::<Option<_>>()?)
                }
            });
        }
        let is_transaction = self.request.calls[0].is_transaction();
        Some(if is_transaction { vec![Frame::Array(replies)] } else { replies })
    }
}

fn join_by_key(
    call: &Call,
    groups: &[GroupId],
    next_of: &mut impl FnMut(&GroupId) -> Option<Frame>,
) -> Option<Frame> {
    let (mut arrays, mut others) = (BTreeMap::new(), Vec::new());
    for group in BTreeSet::from_iter(groups) {
        match next_of(group)?.expand() {
            Frame::Array(items) => drop(arrays.insert(group, items.into_iter())),
            other => others.push(other),
        }
    }
    match others.first() {
        Some(Frame::Integer(_)) => Some(merge_replies(Merge::Sum, call, others)),
        Some(_) => Some(merge_replies(Merge::Same, call, others)),
        None => {
            let items = paced(groups).map(|group| arrays.get_mut(group)?.next());
            items.collect::<Option<_>>().map(Frame::Array)
        }
    }
}
