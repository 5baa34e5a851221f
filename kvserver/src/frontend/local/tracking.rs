//! `CLIENT TRACKING` and its relatives. `shared/tracking/` sends the invalidations.

use squall_kvserver_core::command::Internal;

use super::prelude::*;
use crate::frontend::settings::Tunable;
use crate::frontend::shared::Tracker;

/// Each entry of the log is compared with all prefixes.
const PREFIXES_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    AllReads,
    OptIn,
    OptOut,
    Broadcast,
}

/// The state of one connection.
#[derive(Default)]
pub(crate) struct Caching {
    mode: Option<Mode>,
    /// `CLIENT CACHING` applies to the next command or transaction.
    pub is_opted: bool,
    /// The client has requested its id, so another connection may redirect to it.
    pub may_be_target: bool,
}

impl Caching {
    pub fn is_on(&self) -> bool {
        self.mode.is_some()
    }

    pub fn tracks_reads(&self) -> bool {
        matches!(
            (self.mode, self.is_opted),
            (Some(Mode::AllReads), _) | (Some(Mode::OptIn), true) | (Some(Mode::OptOut), false)
        )
    }
}

pub fn stop(connection: &mut Connection) {
    if connection.caching.mode.take().is_some() {
        connection.front.shared.tracking.lock().remove_tracker(connection.client.id);
        (connection.client.state().redirect, connection.caching.is_opted) = (None, false);
    }
}

pub fn tracking(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (front, client) = (connection.front, connection.client.clone());
    let (mut options, mut mode) = (Options(&args[3..]), Mode::AllReads);
    let (mut target, mut prefixes, mut skips_own) = (None, Vec::new(), false);
    while let Some(option) = options.keyword() {
        let before = mode;
        match &*option {
            "REDIRECT" => {
                ensure!(
                    target.is_none(),
                    "ERR A client can only redirect to a single other client"
                );
                target =
                    Some(front.clients().get(options.integer()? as u64).ok_or(Frame::error(
                        "ERR The client ID you want redirect to does not exist on this node",
                    ))?);
            }
            "PREFIX" => prefixes.push(Bytes::copy_from_slice(options.value()?)),
            "NOLOOP" => skips_own = true,
            "BCAST" => mode = Mode::Broadcast,
            "OPTIN" => mode = Mode::OptIn,
            "OPTOUT" => mode = Mode::OptOut,
            _ => return Err(SYNTAX_ERROR),
        }
        let is_one = before == Mode::AllReads || before == mode;
        ensure!(is_one, "ERR OPTIN, OPTOUT and BCAST are not compatible with each other");
    }
    if is(&args[2], "OFF") {
        stop(connection);
        return Ok(Frame::OK);
    }
    ensure!(is(&args[2], "ON"), SYNTAX_ERROR);
    let broadcasts = mode == Mode::Broadcast;
    ensure!(
        broadcasts || prefixes.is_empty(),
        "ERR PREFIX option requires BCAST mode to be enabled"
    );
    let old = connection.caching.mode.unwrap_or(mode);
    ensure!(
        old == mode
            || ([old, mode].contains(&Mode::AllReads) && ![old, mode].contains(&Mode::Broadcast)),
        "ERR You can't switch BCAST or OPTIN/OPTOUT mode before disabling tracking for this client"
    );
    ensure!(
        target
            .as_ref()
            .is_none_or(|target| target.id == client.id || !target.state().ignores_pushes),
        "ERR The client to redirect to must first send CLIENT ID, or subscribe"
    );
    let is_own =
        target.as_ref().is_none_or(|target| target.state().user() == connection.identity.user.name);
    ensure!(
        is_own || connection.identity.user.is_unrestricted(),
        "NOPERM that client has another user"
    );
    if broadcasts && prefixes.is_empty() {
        prefixes.push(Bytes::new());
    }
    if let Some(tracker) = front.shared.tracking.lock().trackers.get(&client.id) {
        prefixes.retain(|prefix| !prefix.is_empty() || !tracker.prefixes.contains(prefix));
        prefixes.extend_from_slice(&tracker.prefixes);
    }
    check_prefixes(&prefixes)?;
    if !front.cluster.store_stats().has_users {
        // An empty write of the feature level waits for that level, or explains its lack.
        connection.execute_call(Call::internal(Internal::Evict, []))?;
    }
    client.state().redirect = Some(target.as_ref().map_or(0, |target| target.id));
    let tracker = Tracker { target: target.unwrap_or(client.clone()), client, prefixes, skips_own };
    front.shared.tracking.start(tracker, &front.cluster, &connection.session);
    apply_limit(front);
    connection.caching.mode = Some(mode);
    Ok(Frame::OK)
}

pub fn apply_limit(front: &FrontEnd) {
    front.shared.tracking.lock().set_items_max(front.config.get(Tunable::TrackedKeysMax) as usize);
}

fn check_prefixes(mut prefixes: &[Bytes]) -> Parsed<()> {
    ensure!(prefixes.len() <= PREFIXES_MAX, "ERR a client has at most {PREFIXES_MAX} prefixes");
    while let Some(prefix) = prefixes.split_off_first() {
        let overlaps = |other: &&Bytes| other.starts_with(prefix) || prefix.starts_with(other);
        if let Some(other) = prefixes.iter().find(overlaps) {
            let (prefix, other) = (text(prefix), text(other));
            return Err(error!(
                "ERR Prefix '{prefix}' overlaps with the client's prefix '{other}'"
            ));
        }
    }
    Ok(())
}

pub fn caching(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (word, mode, name) = match &*keyword(&args[2]) {
        "YES" => ("YES", Mode::OptIn, "OPTIN"),
        "NO" => ("NO", Mode::OptOut, "OPTOUT"),
        _ => return Err(SYNTAX_ERROR),
    };
    ensure!(
        connection.caching.mode == Some(mode),
        "ERR CLIENT CACHING {word} is only valid when tracking is enabled in {name} mode."
    );
    connection.caching.is_opted = true;
    Ok(Frame::OK)
}

/// Queued commands of the connection run after the transaction's reads, which is too late for this.
pub fn prepare_transaction(connection: &mut Connection, calls: &[Call]) {
    connection.caching.is_opted |= connection.caching.mode == Some(Mode::OptIn)
        && calls.iter().any(|call| call.spec.is(Local::ClientCaching));
}

pub fn getredir(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(connection.client.state().redirect.map_or(-1, |id| id as i64).into())
}

pub fn info(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (redirect, table) = (getredir(connection, args)?, connection.front.shared.tracking.lock());
    let tracker = table.trackers.get(&connection.client.id);
    let Caching { mode, is_opted, .. } = connection.caching;
    let mut flags = match mode {
        None => vec!["off"],
        Some(Mode::AllReads) => vec!["on"],
        Some(Mode::Broadcast) => vec!["on", "bcast"],
        Some(Mode::OptIn) => vec!["on", "optin", "caching-yes"],
        Some(Mode::OptOut) => vec!["on", "optout", "caching-no"],
    };
    flags.truncate(2 + usize::from(is_opted));
    flags.extend(tracker.filter(|tracker| tracker.skips_own).map(|_| "noloop"));
    flags.extend(tracker.filter(|tracker| tracker.is_broken()).map(|_| "broken_redirect"));
    Ok(Frame::fields([
        ("flags", Frame::Set(flags.into_iter().map(Frame::from).collect())),
        ("redirect", redirect),
        ("prefixes", Frame::bulks(tracker.iter().flat_map(|tracker| &tracker.prefixes))),
    ]))
}
