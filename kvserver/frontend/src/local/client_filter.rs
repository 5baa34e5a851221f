//! The filters of `CLIENT KILL` and `CLIENT LIST`: those of Redis, and Valkey's further ones.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{
    Options, Parsed, SYNTAX_ERROR, ensure, is, keyword, text,
};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::DATABASES;
use squall_resp::{Frame, error, parse_integer};

use crate::Connection;
use crate::clients::Client;

/// The letters that Valkey knows. No client here has most of them.
const FLAGS: &[u8] = b"ABEIMNOPRSTUbcdeirtux";
const CAPABILITIES: &[u8] = b"r";

type Test<'a> = Box<dyn Fn(&Client) -> bool + 'a>;

/// The commands differ in their defaults and errors.
#[derive(Clone, Copy, PartialEq)]
pub enum Purpose {
    Kill,
    List,
}

/// Returns the clients that pass all filters, by id.
pub fn select(
    connection: &Connection,
    mut words: Options,
    purpose: Purpose,
) -> Parsed<Vec<Arc<Client>>> {
    // As in Redis, a filter that is repeated has its last value.
    let mut tests: BTreeMap<String, Test> = BTreeMap::new();
    let mut skips_me = purpose == Purpose::Kill;
    while let Some(filter) = words.keyword() {
        let value = words.value()?;
        let test: Test = match &*filter {
            "SKIPME" => {
                ensure!(is(value, "YES") || is(value, "NO"), SYNTAX_ERROR);
                skips_me = is(value, "YES");
                continue;
            }
            "MAXAGE" => {
                let seconds = parse_seconds("maxage", value)?;
                Box::new(move |client| client.connected_at.elapsed().as_secs() >= seconds)
            }
            "IDLE" => {
                let seconds = parse_seconds("idle", value)?;
                Box::new(move |client| client.idle_time().as_secs() >= seconds)
            }
            "ID" | "NOT-ID" => {
                let ids = parse_ids(value, &mut words, purpose)?;
                Box::new(move |client| ids.contains(&(client.id as i64)))
            }
            _ => parse_property(connection, &filter, value)?,
        };
        tests.insert(String::from(&*filter), test);
    }
    let passes = |client: &Arc<Client>| {
        tests.iter().all(|(filter, test)| test(client) != filter.starts_with("NOT-"))
            && !(skips_me && client.id == connection.client.id)
    };
    Ok(paced(connection.front.clients().all()).filter(passes).collect())
}

/// Parses a filter that may start with `NOT-`, and returns the test of its positive form.
fn parse_property<'a>(connection: &Connection, filter: &str, value: &'a Bytes) -> Parsed<Test<'a>> {
    // A client without a name does not have the empty one.
    let is_name = move |name: &str| !name.is_empty() && name == value;
    Ok(match filter.strip_prefix("NOT-").unwrap_or(filter) {
        "TYPE" => parse_type(value)?,
        "ADDR" => Box::new(move |client| client.show(client.peer) == *value),
        "LADDR" => Box::new(move |client| client.show(client.local) == *value),
        "IP" => Box::new(move |client| {
            client.socket_path.is_none() && client.peer.ip().to_string() == *value
        }),
        "NAME" => Box::new(move |client| is_name(&client.state().name)),
        "LIB-NAME" => Box::new(move |client| is_name(&client.state().library_name)),
        "LIB-VER" => Box::new(move |client| is_name(&client.state().library_version)),
        "USER" => {
            let is_known = connection.front.shared.access.users().get(value).is_some();
            ensure!(is_known, error!("ERR No such user '{}'", text(value)));
            Box::new(move |client| client.state().user() == value)
        }
        "DB" => {
            let index = parse_number(filter, value)?;
            ensure!(
                (0..DATABASES as i64).contains(&index),
                error!("ERR {filter} number should be between 0 and {}", DATABASES - 1)
            );
            Box::new(move |client| i64::from(client.state().database) == index)
        }
        "FLAGS" => {
            let wanted = parse_letters(filter, value, "flags", FLAGS)?;
            Box::new(move |client| has_all(&client.flags(), &wanted))
        }
        "CAPA" => {
            let wanted = parse_letters(filter, value, "capa", CAPABILITIES)?;
            Box::new(move |client| has_all(client.state().capabilities(), &wanted))
        }
        _ => return Err(SYNTAX_ERROR),
    })
}

fn parse_type(name: &[u8]) -> Parsed<Test<'static>> {
    let has_flag = |client: &Client, letters: &[char]| client.flags().contains(letters);
    Ok(match &*keyword(name) {
        "NORMAL" => Box::new(move |client| !has_flag(client, &['P', 'S'])),
        "PUBSUB" => Box::new(move |client| has_flag(client, &['P'])),
        "REPLICA" | "SLAVE" => Box::new(move |client| has_flag(client, &['S'])),
        // Nodes do not replicate through the Redis port.
        "MASTER" | "PRIMARY" => Box::new(|_| false),
        _ => return Err(error!("ERR Unknown client type '{}'", text(name))),
    })
}

/// Parses `first`, and takes the further ids up to the next filter.
fn parse_ids(first: &Bytes, words: &mut Options, purpose: Purpose) -> Parsed<BTreeSet<i64>> {
    let further = paced(words.rest()).take_while(|word| parse_integer(word).is_some()).count();
    let ids = iter::once(first).chain(words.values(further)?).map(|id| parse_integer(id));
    let ids: Option<BTreeSet<i64>> = paced(ids).collect();
    match purpose {
        Purpose::Kill => ids
            .filter(|ids| ids.first() > Some(&0))
            .ok_or(Frame::error("ERR client-id should be greater than 0")),
        // A single further word is no filter.
        Purpose::List => {
            ids.filter(|_| words.rest().len() != 1).ok_or(Frame::error("ERR Invalid client ID"))
        }
    }
}

fn parse_number(name: &str, value: &[u8]) -> Parsed<i64> {
    parse_integer(value).ok_or_else(|| error!("ERR {name} is not an integer or out of range"))
}

fn parse_seconds(name: &str, value: &[u8]) -> Parsed<u64> {
    let seconds = parse_number(name, value)?;
    ensure!(seconds > 0, "ERR {name} should be greater than 0");
    Ok(seconds as u64)
}

/// Returns each of the letters once.
fn parse_letters(filter: &str, letters: &[u8], what: &str, known: &[u8]) -> Parsed<Vec<u8>> {
    let place = if filter.starts_with("NOT-") { filter } else { "provided" };
    ensure!(
        paced(letters).all(|letter| known.contains(letter)),
        error!("ERR Unknown {what} found in the {place} filter: {}", text(letters))
    );
    Ok(known.iter().copied().filter(|letter| letters.contains(letter)).collect())
}

fn has_all(letters: &str, wanted: &[u8]) -> bool {
    wanted.iter().all(|letter| letters.as_bytes().contains(letter))
}
