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
//! The connection retains its views, and with them the values that have since been overwritten.
//! `RESUME` works at any node whose change feed reaches back to the revision.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::Call;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, SYNTAX_ERROR, ensure, integer, is};
use squall_kvserver_core::store::DATABASES;
use squall_kvserver_core::store::export::{ExportView, Output};
use squall_resp::{Frame, array, error};

use crate::change_feed::Filter;
use crate::frontend::Connection;

/// `EXPORT CHANGES | RESUME revision | CHECKS`
pub fn export(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let view = match &args[1..] {
        [step] if is(step, "CHANGES") => changes(connection),
        [step, revision] if is(step, "RESUME") => {
            resume(connection, integer(revision)?.try_into().map_err(|_| SYNTAX_ERROR)?)
        }
        [step] if is(step, "CHECKS") => checks(connection),
        _ => Err(SYNTAX_ERROR),
    }?;
    let lens = Frame::array(view.lens().map(Frame::from));
    let reply = array![view.revision(), view.function_dump(), lens];
    connection.copying().sent = Some(view);
    // The transfer does not make a request slow.
    connection.session.received = Instant::now();
    Ok(reply)
}

/// Returns a view with every write that was acknowledged before this call.
pub(super) fn current_view(connection: &mut Connection) -> Parsed<ExportView> {
    // As any read, this waits for a leader.
    connection.execute_call(Call::of("revision", &[]))?;
    Ok(connection.front.cluster.export_view()?)
}

fn changes(connection: &mut Connection) -> Parsed<ExportView> {
    let view = current_view(connection)?;
    let old = connection.copying().sent.as_ref();
    ensure!(
        old.is_none_or(|old| view.continues(old)),
        "COMPACTED the cluster has corrected its clock, which moves all expiries"
    );
    let old = connection.copying().sent.take();
    send(connection, |out| view.write_changes(old.as_ref(), out))?;
    Ok(view)
}

fn resume(connection: &mut Connection, seen: u64) -> Parsed<ExportView> {
    let view = current_view(connection)?;
    ensure!(seen <= view.revision(), "COMPACTED the cluster has not reached revision {seen}");
    let mut keys = Vec::new();
    for database in 0..DATABASES {
        keys.push(changed_keys(connection, database as u8, seen, view.revision())?);
    }
    let keys = keys.iter().enumerate();
    let keys = keys.flat_map(|(database, keys)| keys.iter().map(move |key| (database, &key[..])));
    send(connection, |out| view.write_keys(keys, out))?;
    Ok(view)
}

fn checks(connection: &mut Connection) -> Parsed<ExportView> {
    let copying = connection.copying();
    let view = copying.sent.take().ok_or(Frame::error("ERR EXPORT CHECKS needs EXPORT CHANGES"))?;
    let old = copying.checked.replace(view.clone());
    send(connection, |out| view.write_checks(old.as_ref(), out))?;
    Ok(view)
}

/// Returns the keys of a database that have changed after `seen`, at least up to `last`.
fn changed_keys(
    connection: &Connection,
    database: u8,
    mut seen: u64,
    last: u64,
) -> Parsed<BTreeSet<Vec<u8>>> {
    let cluster = &connection.front.cluster;
    let mut keys = BTreeSet::new();
    while seen < last {
        let page = cluster.changes(database, seen, &Filter::Everything, usize::MAX, Duration::ZERO);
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
fn send(connection: &mut Connection, produce: impl FnOnce(Output) -> io::Result<()>) -> Parsed<()> {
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
