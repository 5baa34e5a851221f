//! `EXPORT`: the node's side of `kvctl export --to`.
//!
//! Each subcommand sends any number of arrays of strings, and then its reply: an error, or the
//! view's revision, its `FUNCTION DUMP`, and the number of keys in each database.
//!
//! | subcommand | view | arrays |
//! |---|---|---|
//! | `CHANGES` | a new one | The commands that lead to it from the previous one, or from no keys. |
//! | `RESUME revision` | a new one | The commands that replace each key that changed since. |
//! | `CHECKS` | the last one | A check of each key that changed since the previous `CHECKS`. |
//!
//! `GROUPS 1,2` replies `OK`, and limits the later views to those partitions.
//!
//! The connection retains its views, and with them the values that have since been overwritten.
//! `RESUME` works at any node whose change feed reaches back to the revision.
//!
//! With partitions, a view has each at its own moment. The reply then has the sum of their
//! revisions, and a fourth item for `RESUME`: `group:revision` for each, separated by commas.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::time::Instant;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_kvserver_core::command::Call;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, SYNTAX_ERROR, ensure, integer, is};
use squall_kvserver_core::store::DATABASES;
use squall_kvserver_core::store::export::{ExportView, Output};
use squall_resp::{Frame, error};

use crate::Connection;
use crate::connection::Copying;

/// `EXPORT CHANGES | RESUME revision | CHECKS | GROUPS list`
pub fn export(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let view = match &args[1..] {
        [step] if is(step, "CHANGES") => changes(connection),
        [step, revisions] if is(step, "RESUME") => resume(connection, &parse_revisions(revisions)?),
        [step] if is(step, "CHECKS") => checks(connection),
        [step, list] if is(step, "GROUPS") => {
            let group = |number| {
                u8::try_from(integer(number)?).ok().and_then(GroupId::new).ok_or(SYNTAX_ERROR)
            };
            let groups = list.split(|byte| *byte == b',').map(group).collect::<Parsed<_>>()?;
            *connection.copying() = Copying { groups: Some(groups), ..Copying::default() };
            return Ok(Frame::OK);
        }
        _ => Err(SYNTAX_ERROR),
    }?;
    let lens = Frame::array(view.lens().map(Frame::from));
    let mut reply = vec![view.revision().into(), view.function_dump().into(), lens];
    let partitions = view.revisions();
    if partitions.len() > 1 || connection.copying().groups.is_some() {
        let pairs = partitions.iter().map(|(own, revision)| format!("{}:{revision}", own.group));
        reply.push(Frame::bulk(Vec::from_iter(pairs).join(",").as_bytes()));
    }
    connection.copying().sent = Some(view);
    // The transfer does not make a request slow.
    connection.session.received = Instant::now();
    Ok(Frame::Array(reply))
}

/// A revision without a group is that of a store without partitions.
fn parse_revisions(list: &[u8]) -> Parsed<BTreeMap<GroupId, u64>> {
    let parse = |item: &[u8]| -> Parsed<(GroupId, u64)> {
        let mut numbers = item.rsplitn(2, |byte| *byte == b':').map(integer);
        let (revision, group) =
            (numbers.next().unwrap_or(Ok(0))?, numbers.next().unwrap_or(Ok(0))?);
        let group = u8::try_from(group).ok().and_then(GroupId::new);
        group.zip(revision.try_into().ok()).ok_or(SYNTAX_ERROR)
    };
    list.split(|byte| *byte == b',').map(parse).collect()
}

/// Returns a view with every write that was acknowledged before this call.
pub(super) fn current_view(connection: &mut Connection) -> Parsed<ExportView> {
    let cluster = &connection.front.cluster;
    if let Some(groups) = &connection.copying().groups {
        let view = cluster.feeds.export_view_of(groups)?;
        return view.ok_or(Frame::error("TRYAGAIN a partition has moved or split"));
    }
    // As any read, this waits for a leader. The view itself waits for those of partitions.
    if !connection.front.cluster.routing.is_split() {
        connection.execute_call(Call::of("revision", &[]))?;
    }
    Ok(connection.front.cluster.feeds.export_view()?)
}

fn changes(connection: &mut Connection) -> Parsed<ExportView> {
    let view = current_view(connection)?;
    let old = connection.copying().sent.as_ref();
    ensure!(
        old.is_none_or(|old| view.continues(old)),
        "COMPACTED the cluster has corrected its clock, which moves all expiries"
    );
    let old = connection.copying().sent.take();
    send(connection, "CHANGES", |out| view.write_changes(old.as_ref(), out))?;
    Ok(view)
}

fn resume(connection: &mut Connection, seen: &BTreeMap<GroupId, u64>) -> Parsed<ExportView> {
    let view = current_view(connection)?;
    let mut keys = vec![BTreeSet::new(); DATABASES];
    for &(partition, last) in view.revisions() {
        let group = partition.group;
        let seen = *seen.get(&group).ok_or(Frame::error("COMPACTED a database was split"))?;
        ensure!(seen <= last, "COMPACTED the cluster has not reached revision {seen}");
        for database in partition.scope.databases().iter() {
            let changed = changed_keys(connection, group, database, seen, last)?;
            keys[usize::from(database)].extend(changed);
        }
    }
    let keys = keys.iter().enumerate();
    let keys = keys.flat_map(|(database, keys)| keys.iter().map(move |key| (database, &key[..])));
    send(connection, "RESUME", |out| view.write_keys(keys, out))?;
    Ok(view)
}

fn checks(connection: &mut Connection) -> Parsed<ExportView> {
    let copying = connection.copying();
    let view = copying.sent.take().ok_or(Frame::error("ERR EXPORT CHECKS needs EXPORT CHANGES"))?;
    let old = copying.checked.replace(view.clone());
    send(connection, "CHECKS", |out| view.write_checks(old.as_ref(), out))?;
    Ok(view)
}

/// Returns the keys of a database that have changed after `seen`, at least up to `last`.
fn changed_keys(
    connection: &Connection,
    group: GroupId,
    database: u8,
    mut seen: u64,
    last: u64,
) -> Parsed<BTreeSet<Vec<u8>>> {
    let cluster = &connection.front.cluster;
    let mut keys = BTreeSet::new();
    while seen < last {
        let page = cluster.feeds.changes_of_group(group, database, seen);
        let page = page.map_err(|_| error!("COMPACTED the change feed has moved on"))?;
        for change in &page.changes {
            let Some(key) = change.key() else {
                return Err(error!("COMPACTED database {database} was flushed or swapped"));
            };
            keys.insert(key.to_vec());
        }
        ensure!(page.seen > seen, "COMPACTED the change feed ends at revision {seen}");
        seen = page.seen;
        std::thread::yield_now();
    }
    Ok(keys)
}

/// Sends the arrays that `produce` makes.
fn send(
    connection: &mut Connection,
    step: &'static str,
    produce: impl FnOnce(Output) -> io::Result<()>,
) -> Parsed<()> {
    connection.audit_export_step(step);
    let out = &mut io::BufWriter::new(connection.paced_writer());
    let sent = produce(&mut |words| {
        write!(out, "*{}\r\n", words.len())?;
        for word in words {
            write!(out, "${}\r\n", word.len())?;
            out.write_all(word)?;
            out.write_all(b"\r\n")?;
        }
        Ok(())
    });
    sent.and_then(|()| out.flush()).map_err(|error| error!("ERR the export has failed: {error}"))
}
