//! Which partitions each command of a request needs, and so what the request must lock.

use std::collections::BTreeMap;
use std::slice;

use squall_api::partitions::{DatabaseSet, GroupId};
use squall_kvserver_core::command::{
    Batch, Call, Composite, Footprint, Merge, Reach, Waiting, flag,
};
use squall_kvserver_core::cross::{Claim, KeySet, Mode};
use squall_kvserver_core::host::paced;
use squall_kvserver_frontend::Route;

use crate::node::routing::routes::{Routes, Target};

pub(super) enum Spread {
    /// It is a `SELECT`.
    Nowhere,
    /// It uses no key.
    Anywhere,
    One(GroupId),
    /// Each partition runs it on its own keys.
    ByKey,
    Each(DatabaseSet, Merge),
    Replaced(Composite),
    /// It runs at this node, and each of its calls has its own spread.
    Script,
}

/// What a request uses in each partition.
pub(super) type KeysByGroup = BTreeMap<GroupId, KeySet>;

/// Returns the commands of a request, each with its database.
pub(super) fn commands_of(request: &Batch) -> impl Iterator<Item = (u8, &Call)> {
    let mut selected = request.database;
    paced(request.all_calls()).filter(|call| !call.is_transaction()).map(move |call| {
        if selects(call) {
            Footprint::default().add(call, &mut selected);
        }
        (selected, call)
    })
}

fn selects(call: &Call) -> bool {
    call.spec.action.reach == Reach::Select
}

/// Returns `None` for a command that cannot be part of a request across partitions.
pub(super) fn spread(routes: &Routes, (database, call): (u8, &Call)) -> Option<Spread> {
    if call.spec.has(flag::SEPARABLE) {
        return Some(Spread::ByKey);
    }
    let writes_all_keys = !call.is_query() && call.merge().is_some();
    match call.spec.action.reach {
        _ if call.runs_script() => Some(Spread::Script),
        _ if call.spec.has(flag::IMPORT) || call.is_bare_revision() => None,
        _ if writes_all_keys && !call.spec.has(flag::FLUSHES) => None,
        Reach::Patterns if Composite::finds_keys(call) => Composite::of(call).map(Spread::Replaced),
        Reach::Swap | Reach::Base | Reach::Group => None,
        Reach::Select => Some(Spread::Nowhere),
        Reach::Keys if call.keys().next().is_none() => Some(Spread::Anywhere),
        _ => match routes.target_of_call(call, database) {
            Target::One(group) => Some(Spread::One(group)),
            Target::Each(databases, merge) => Some(Spread::Each(databases, merge)),
            Target::Refused(footprint) => {
                let replaced = Spread::Replaced(Composite::of(call)?);
                Some(routes.group_with_all(&footprint).map_or(replaced, Spread::One))
            }
            Target::Shared | Target::Divided => None,
        },
    }
}

pub(super) fn is_possible(routes: &Routes, request: &Batch) -> bool {
    let waits = request.waiting != Waiting::Never && !request.calls[0].is_transaction();
    (request.may_cross() || !(waits || request.has(flag::LUA)))
        && commands_of(request).all(|it| spread(routes, it).is_some())
}

/// Returns what a request must lock in each partition that may get a piece.
pub(super) fn keys_by_group(routes: &Routes, request: &Batch) -> Option<KeysByGroup> {
    let mut all = KeysByGroup::new();
    let guards = request.calls.iter().flat_map(|call| call.guards(request.database));
    let mut named = Vec::from_iter(guards.map(|guard| (guard.database, guard.key)));
    for (database, call) in commands_of(request) {
        let KeySet { whole, keys } = Claim::of(slice::from_ref(call), database).keys;
        named.extend(keys);
        let groups = match spread(routes, (database, call))? {
            Spread::Nowhere | Spread::Anywhere | Spread::ByKey | Spread::Script => continue,
            Spread::One(group) => vec![group],
            Spread::Each(databases, _) => routes.groups_of(databases).collect(),
            Spread::Replaced(_) => match routes.group_with_all(&Footprint::of([call], database)) {
                Some(only) => vec![only],
                None => routes.groups_of(whole).collect(),
            },
        };
        for group in groups {
            let own = all.entry(group).or_default();
            own.whole = own.whole.union(whole);
        }
    }
    for (database, key) in paced(named) {
        all.entry(routes.group_of_key(database, &key)).or_default().keys.insert((database, key));
    }
    Some(all)
}

/// Adds keys to those of their partitions.
pub(super) fn add_keys(routes: &Routes, all: &mut KeysByGroup, KeySet { whole, keys }: &KeySet) {
    for group in routes.groups_of(*whole) {
        all.entry(group).or_default().add(KeySet { whole: *whole, ..KeySet::default() });
    }
    for member @ (database, key) in paced(keys) {
        all.entry(routes.group_of_key(*database, key)).or_default().keys.insert(member.clone());
    }
}

pub(super) fn to_claims(routes: &Routes, all: KeysByGroup, mode: Mode) -> Vec<(Route, Claim)> {
    all.into_iter().map(|(group, keys)| (routes.route_to(group), Claim { mode, keys })).collect()
}
