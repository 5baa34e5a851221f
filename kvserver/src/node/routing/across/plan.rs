//! Divides the commands of a request among the partitions, and makes its replies of theirs. It has
//! no clock, lock or socket.
//!
//! A request can be divided if no command needs what another partition has read or returned.

use std::collections::{BTreeMap, BTreeSet};

use squall_api::partitions::{DatabaseSet, GroupId, key_slot};
use squall_kvserver_core::command::{Batch, Call, Footprint, Merge, Reach, Waiting, flag, guarded};
use squall_kvserver_core::host::paced;
use squall_resp::Frame;

use crate::node::routing::merge::merge_replies;
use crate::node::routing::routes::{Routes, Target};

/// Which partitions run a command.
enum Spread {
    /// None: it is a `SELECT`.
    Nowhere,
    /// It uses no key.
    Anywhere,
    One(GroupId),
    ByKey,
    Each(DatabaseSet, Merge),
}

/// Where the reply to a command comes from. A partition's replies are in the order of its calls.
enum Source {
    Select,
    One(GroupId),
    /// The partition of each key.
    ByKey(Vec<GroupId>),
    Each(Vec<GroupId>, Merge),
}

pub(super) struct Plan<'a> {
    request: &'a Batch,
    /// One for each command.
    sources: Vec<Source>,
    /// Invariant: not empty.
    pieces: BTreeMap<GroupId, Piece>,
}

/// The calls of one partition.
struct Piece {
    first_database: u8,
    selected: u8,
    calls: Vec<Call>,
}

/// Returns the commands of a request, each with its database.
fn commands_of(request: &Batch) -> impl Iterator<Item = (&Call, u8)> {
    let mut selected = request.database;
    paced(request.all_calls()).filter(|call| !call.is_transaction()).map(move |call| {
        if selects(call) {
            Footprint::default().add(call, &mut selected);
        }
        (call, selected)
    })
}

fn selects(call: &Call) -> bool {
    call.spec.action.reach == Reach::Select
}

fn spread(routes: &Routes, call: &Call, database: u8) -> Option<Spread> {
    if call.spec.has(flag::SEPARABLE) {
        return Some(Spread::ByKey);
    }
    match call.spec.action.reach {
        _ if call.spec.has(flag::LUA | flag::IMPORT) || call.is_bare_revision() => None,
        Reach::Base | Reach::Group => None,
        Reach::Select => Some(Spread::Nowhere),
        Reach::Keys if call.keys().next().is_none() => Some(Spread::Anywhere),
        _ => match routes.target_of_call(call, database) {
            Target::One(group) => Some(Spread::One(group)),
            Target::Each(databases, merge) => Some(Spread::Each(databases, merge)),
            Target::Shared | Target::Divided | Target::Refused(_) => None,
        },
    }
}

pub(super) fn is_possible(routes: &Routes, request: &Batch) -> bool {
    request.waiting == Waiting::Never
        && !request.calls.iter().any(Call::has_guards)
        && commands_of(request).all(|(call, database)| spread(routes, call, database).is_some())
}

impl<'a> Plan<'a> {
    /// Returns `None` unless the request [`is_possible`] and uses keys.
    pub fn new(routes: &Routes, request: &'a Batch) -> Option<Self> {
        let mut plan = Self { request, sources: Vec::new(), pieces: BTreeMap::new() };
        let footprint = Footprint::of(&request.calls, request.database);
        let any = routes.partition(footprint.databases.first()?, footprint.lowest_slot()).group;
        for (call, database) in commands_of(request) {
            let source = match spread(routes, call, database)? {
                Spread::Nowhere => Source::Select,
                Spread::Anywhere => Source::One(plan.add(any, call.clone(), database)),
                Spread::One(group) => Source::One(plan.add(group, call.clone(), database)),
                Spread::ByKey => Source::ByKey(plan.add_by_key(routes, call, database)),
                Spread::Each(databases, merge) => {
                    let groups = routes.groups_of(databases);
                    let added = groups.map(|group| plan.add(group, call.clone(), database));
                    Source::Each(added.collect(), merge)
                }
            };
            plan.sources.push(source);
        }
        (!plan.pieces.is_empty()).then_some(plan)
    }

    fn add(&mut self, group: GroupId, call: Call, database: u8) -> GroupId {
        let new = Piece { first_database: database, selected: database, calls: Vec::new() };
        let piece = self.pieces.entry(group).or_insert(new);
        if std::mem::replace(&mut piece.selected, database) != database {
            piece.calls.push(Call::of("select", &[database.to_string().into()]));
        }
        piece.calls.push(call);
        group
    }

    fn add_by_key(&mut self, routes: &Routes, call: &Call, database: u8) -> Vec<GroupId> {
        let (_, _, args_per_key) = call.spec.key_range();
        let (mut groups, mut args_by_group) = (Vec::new(), BTreeMap::new());
        for of_key in paced(call.args[1..].chunks(args_per_key as usize)) {
            let group = routes.partition(database, key_slot(&of_key[0]) as u16).group;
            let args = args_by_group.entry(group).or_insert_with(|| call.args[..1].to_vec());
            args.extend_from_slice(of_key);
            groups.push(group);
        }
        for (group, args) in args_by_group {
            let own =
                Call::new(call.spec, args).expect("the checked call has a value for each key");
            self.add(group, own, database);
        }
        groups
    }

    /// Returns each partition's reads, in the order of the groups.
    pub fn reads(&self) -> impl Iterator<Item = (GroupId, Batch)> {
        let Batch { ref caller, protocol, is_untouching, .. } = *self.request;
        self.pieces.iter().map(move |(group, Piece { first_database, calls, .. })| {
            let (caller, calls, database) = (caller.clone(), calls.clone(), *first_database);
            (*group, Batch { caller, database, protocol, is_untouching, calls, ..Batch::default() })
        })
    }

    /// As [`Self::reads`], with the calls in one transaction.
    pub fn pieces(&self) -> impl Iterator<Item = (GroupId, Batch)> {
        self.reads().map(|(group, batch)| {
            let piece = guarded(batch.database, std::iter::empty(), batch.calls);
            (group, Batch { calls: vec![piece.expect("the table has the command")], ..batch })
        })
    }

    /// Returns the request's replies from those of each partition; `None` if some are missing.
    pub fn join(&self, of_pieces: Vec<Vec<Frame>>) -> Option<Vec<Frame>> {
        let mut by_group = BTreeMap::new();
        for ((group, piece), replies) in self.pieces.iter().zip(of_pieces) {
            let own = piece.calls.iter().zip(replies).filter(|(call, _)| !selects(call));
            by_group.insert(*group, own.map(|(_, reply)| reply));
        }
        let mut next_of = |group: &GroupId| by_group.get_mut(group)?.next();
        let mut replies = Vec::with_capacity(self.sources.len());
        for ((call, _), source) in commands_of(self.request).zip(&self.sources) {
            replies.push(match source {
                Source::Select => Frame::OK,
                Source::One(group) => next_of(group)?,
                Source::ByKey(groups) => join_by_key(call, groups, &mut next_of)?,
                Source::Each(groups, merge) => {
                    let all = groups.iter().map(&mut next_of).collect::<Option<_>>()?;
                    merge_replies(*merge, call, all)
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
