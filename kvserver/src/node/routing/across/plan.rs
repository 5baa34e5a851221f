//! Divides the commands of a request among the partitions, and makes its replies of theirs. It has
//! no clock, lock or socket.
//!
//! A command goes into the pieces unread, unless its replacement depends on the data. Then the
//! partitions' drafts run the writes so far, and the probes of that command. The calls of a script
//! run there one by one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Batch, Call, Located, Setup, flag};
use squall_kvserver_core::host::paced;
use squall_resp::{Frame, Protocol};

use super::driver::{Setback, argument_bytes};
use super::piece::{Piece, as_transaction, with_selects, without_selects};
use super::source::{Scripted, Source, checksum};
use super::spread::{Spread, commands_of, spread};
use crate::node::routing::routes::Routes;

const TOO_LARGE: Frame = Frame::error(
    "ERR the request would write too much across partitions; give its keys one hash tag, or raise \
     value_bytes_max",
);

/// Has the draft of each partition run a transaction, and returns its written bytes and reply.
pub(super) type RunInDrafts<'a> =
    &'a mut dyn FnMut(Vec<(GroupId, Batch)>) -> Result<Vec<(u64, Frame)>, Setback>;

/// A call with its partition.
type Placed = (GroupId, Located);

pub(super) struct Plan<'a> {
    routes: &'a Routes,
    request: &'a Batch,
    /// One for each command.
    sources: Vec<Source>,
    home: GroupId,
    pieces: BTreeMap<GroupId, Piece>,
    /// What the drafts have written.
    drafted_bytes: u64,
    /// Some write depends on what the drafts have shown.
    is_drafted: bool,
    /// The calls of the script that runs. Invariant: they are the last ones of their pieces.
    scripted: Vec<Scripted>,
    /// The arguments of the calls of all scripts. A write without effect counts only here.
    scripted_bytes: u64,
    /// See [`Call::drafted`].
    last_call: Option<Call>,
}

impl<'a> Plan<'a> {
    pub fn new(routes: &'a Routes, request: &'a Batch, home: GroupId) -> Self {
        Self {
            routes,
            request,
            sources: Vec::new(),
            home,
            pieces: BTreeMap::new(),
            drafted_bytes: 0,
            is_drafted: false,
            scripted: Vec::new(),
            scripted_bytes: 0,
            last_call: None,
        }
    }

    /// Gives each of `groups` a piece, if only an empty one.
    pub fn include(&mut self, groups: impl Iterator<Item = GroupId>) {
        groups.for_each(|group| _ = self.piece(group));
    }

    /// Returns how many of the request's commands it has.
    pub fn commands(&self) -> usize {
        self.sources.len()
    }

    /// Adds the request's next command, unless that is a script.
    pub fn add_command(
        &mut self,
        command: (u8, &Call),
        setup: &Setup,
        drafts: RunInDrafts,
    ) -> Result<(), Setback> {
        let (source, calls) = self.divide(command, setup, drafts)?;
        let is_replaced = matches!(source, Source::Replaced(..));
        for (group, call) in paced(calls) {
            let piece = self.piece(group);
            match is_replaced {
                true => piece.replacement_bytes += argument_bytes(&call.1),
                false => piece.has_unmeasured_write |= !call.1.is_query(),
            }
            piece.calls.push(call);
        }
        self.is_drafted |= is_replaced && !command.1.is_query();
        self.sources.push(source);
        self.check_size(setup)
    }

    /// Runs a script's call in the drafts, and keeps what the logs need of it.
    pub fn run_for_script(
        &mut self,
        command: (u8, &Call),
        setup: &Setup,
        drafts: RunInDrafts,
    ) -> Result<Frame, Setback> {
        let (source, calls) = self.divide(command, setup, drafts)?;
        let replies = self.draft(&calls, setup.protocol, drafts)?;
        let mut by_group = BTreeMap::<_, VecDeque<_>>::new();
        for ((group, (database, call)), reply) in paced(calls).zip(replies) {
            if !call.is_query() {
                let is_comparable = setup.protocol == self.request.protocol;
                self.keep((group, (database, call)), is_comparable.then(|| checksum(&reply)));
            } else {
                // For the client's cache, and so that an undo knows on what the writes depend.
                for key in paced(call.keys()) {
                    self.keep((group, (database, Call::record_of_source(key))), None);
                }
            }
            by_group.entry(group).or_default().push_back(reply);
        }
        self.check_size(setup)?;
        let next_of = &mut |group: &GroupId| by_group.get_mut(group)?.pop_front();
        source.reply(command, setup, next_of).ok_or_else(|| Setback::unexpected(&[]))
    }

    /// Adds a script's call, whose effects the draft has.
    fn keep(&mut self, (group, call): Placed, expected: Option<u32>) {
        self.scripted.push(Scripted { group, expected });
        self.scripted_bytes += argument_bytes(&call.1);
        self.is_drafted |= !call.1.is_query();
        let piece = self.piece(group);
        piece.calls.push(call);
        piece.drafted += 1;
    }

    /// Forgets the calls of the script that runs. The drafts must begin again.
    pub fn undo_script(&mut self) {
        for Scripted { group, .. } in mem::take(&mut self.scripted) {
            let (_, call) = self.piece(group).calls.pop().expect("the script has added it");
            self.scripted_bytes -= argument_bytes(&call);
        }
        self.drafted_bytes = 0;
        for piece in self.pieces.values_mut() {
            (piece.drafted, piece.has_unmeasured_write) = (0, !piece.calls.is_empty());
        }
    }

    pub fn end_script(&mut self, reply: Frame) {
        self.sources.push(Source::Script(reply, mem::take(&mut self.scripted)));
    }

    /// Returns the calls that run in the place of a command, each with its partition.
    fn divide(
        &mut self,
        command @ (database, call): (u8, &Call),
        setup: &Setup,
        drafts: RunInDrafts,
    ) -> Result<(Source, Vec<Placed>), Setback> {
        let routes = self.routes;
        let at = |group| (group, (database, call.clone()));
        Ok(match spread(routes, command) {
            None | Some(Spread::Script) => unreachable!("the caller has checked the spread"),
            Some(Spread::Nowhere) => (Source::Select, Vec::new()),
            Some(Spread::Anywhere) => (Source::One(self.home), vec![at(self.home)]),
            Some(Spread::One(group)) => (Source::One(group), vec![at(group)]),
            Some(Spread::Each(databases, merge)) => {
                let groups = || routes.groups_of(databases);
                (Source::Each(groups().collect(), merge), groups().map(at).collect())
            }
            Some(Spread::ByKey) => divide_by_key(routes, command),
            Some(Spread::Replaced(composite)) => {
                let replacement = composite.replace(command, setup, &mut |probes| {
                    self.draft(&place(routes, probes), Protocol::Resp2, drafts)
                })?;
                let calls = place(routes, &replacement.calls);
                (Source::Replaced(replacement, calls.iter().map(|it| it.0).collect()), calls)
            }
        })
    }

    /// Measures the remaining writes of a drafted request, so that its pieces run without limits.
    pub fn complete(&mut self, setup: &Setup, drafts: RunInDrafts) -> Result<(), Setback> {
        if !self.is_drafted {
            return Ok(());
        }
        let unmeasured = self.pieces.iter_mut().filter(|(_, piece)| piece.has_unmeasured_write);
        let writes = unmeasured.map(|(group, piece)| (*group, piece.take_undrafted())).collect();
        self.run_in_drafts(&writes, Protocol::Resp2, drafts)?;
        let writes = self.all_calls().filter(|call| call.spec.has(flag::WRITE | flag::LUA));
        self.last_call = Some(Call::drafted(BTreeSet::from_iter(writes.map(|it| it.spec.name))));
        self.check_size(setup)
    }

    /// Returns the calls of the request and of the pieces.
    fn all_calls(&self) -> impl Iterator<Item = &Call> {
        let logged = self.pieces.values().flat_map(|piece| &piece.calls).map(|(_, call)| call);
        logged.chain(self.request.all_calls())
    }

    pub fn may_grow(&self) -> bool {
        self.all_calls().any(|call| call.origin().has(flag::DENYOOM))
    }

    /// Returns the size of the drafted writes and of the replacements.
    pub fn written_bytes(&self) -> u64 {
        self.drafted_bytes + self.pieces.values().map(|piece| piece.replacement_bytes).sum::<u64>()
    }

    fn check_size(&self, setup: &Setup) -> Result<(), Setback> {
        if self.written_bytes().max(self.scripted_bytes) > setup.copied_bytes_max {
            return Err(Setback::Refused(TOO_LARGE));
        }
        Ok(())
    }

    fn piece(&mut self, group: GroupId) -> &mut Piece {
        self.pieces.entry(group).or_default()
    }

    /// Runs calls in the drafts, after the pieces so far, and returns their replies.
    fn draft(
        &mut self,
        calls: &[Placed],
        protocol: Protocol,
        drafts: RunInDrafts,
    ) -> Result<Vec<Frame>, Setback> {
        let (mut by_group, mut earlier_calls) = (BTreeMap::new(), BTreeMap::new());
        for (group, call) in paced(calls) {
            let own = by_group.entry(*group).or_insert_with(|| self.piece(*group).take_undrafted());
            earlier_calls.entry(*group).or_insert(own.len());
            own.push(call.clone());
        }
        let mut replies = BTreeMap::new();
        for ((group, own), all) in
            by_group.iter().zip(self.run_in_drafts(&by_group, protocol, drafts)?)
        {
            replies.insert(*group, without_selects(own, 0, all).skip(earlier_calls[group]));
        }
        let in_order = paced(calls).map(|(group, _)| replies.get_mut(group)?.next());
        in_order.collect::<Option<_>>().ok_or_else(|| Setback::unexpected(&[]))
    }

    fn run_in_drafts(
        &mut self,
        calls: &BTreeMap<GroupId, Vec<Located>>,
        protocol: Protocol,
        drafts: RunInDrafts,
    ) -> Result<Vec<Vec<Frame>>, Setback> {
        let batches = calls.iter().map(|(group, calls)| {
            let batch = Batch { calls: with_selects(calls, 0), protocol, ..Batch::default() };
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
            let batch =
                Batch { caller, database, protocol, is_untouching, calls, ..Batch::default() };
            (*group, batch.with_may_cross(false))
        })
    }

    /// As [`Self::reads`], with the calls in one transaction.
    pub fn pieces(&self) -> impl Iterator<Item = (GroupId, Batch)> {
        self.reads().map(|(group, mut batch)| {
            batch.waiting = self.request.waiting.clone();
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
        for (command, source) in commands_of(self.request).zip(&self.sources) {
            replies.push(source.reply(command, setup, &mut next_of)?);
        }
        let is_transaction = self.request.calls[0].is_transaction();
        Some(if is_transaction { vec![Frame::Array(replies)] } else { replies })
    }
}

/// Finds the partitions of calls that have one key each.
fn place(routes: &Routes, calls: &[Located]) -> Vec<Placed> {
    let group_of = |(database, call): &Located| {
        routes.group_of_key(*database, call.keys().next().expect("a replacement has one key"))
    };
    paced(calls).map(|call| (group_of(call), call.clone())).collect()
}

fn divide_by_key(routes: &Routes, (database, call): (u8, &Call)) -> (Source, Vec<Placed>) {
    let (_, _, args_per_key) = call.spec.key_range();
    let (mut groups, mut args_by_group) = (Vec::new(), BTreeMap::new());
    for of_key in paced(call.args[1..].chunks(args_per_key as usize)) {
        let group = routes.group_of_key(database, &of_key[0]);
        let args = args_by_group.entry(group).or_insert_with(|| call.args[..1].to_vec());
        args.extend_from_slice(of_key);
        groups.push(group);
    }
    let calls = args_by_group.into_iter().map(|(group, args)| {
        let own = Call::new(call.spec, args).expect("the checked call has a value for each key");
        (group, (database, own))
    });
    (Source::ByKey(groups), calls.collect())
}
