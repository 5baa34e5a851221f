//! `CLIENT TRACKING` and its relatives. `shared/tracking/` sends the invalidations.

use std::sync::Arc;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{
    Options, Outcome, Parsed, SYNTAX_ERROR, ensure, keyword, text,
};
use squall_kvserver_core::command::{Call, Internal, Local};
use squall_resp::{Frame, error};

use super::client::is_on;
use crate::clients::Client;
use crate::connection::{Caching, TrackingMode};
use crate::settings::Tunable;
use crate::shared::Tracker;
use crate::{Connection, FrontEnd};

/// Each entry of the log is compared with all prefixes.
const PREFIXES_MAX: usize = 1024;

struct TrackingOptions {
    mode: TrackingMode,
    /// The client that receives the invalidations instead of this one.
    redirect: Option<Arc<Client>>,
    prefixes: Vec<Bytes>,
    /// `NOLOOP`: the client's own writes invalidate nothing.
    skips_own: bool,
}

impl TrackingOptions {
    fn parse(front: &FrontEnd, mut options: Options) -> Parsed<Self> {
        let mut parsed = Self {
            mode: TrackingMode::AllReads,
            redirect: None,
            prefixes: Vec::new(),
            skips_own: false,
        };
        while let Some(option) = options.keyword() {
            match &*option {
                "REDIRECT" => {
                    ensure!(
                        parsed.redirect.is_none(),
                        "ERR A client can only redirect to a single other client"
                    );
                    parsed.redirect = front.clients().get(options.integer()? as u64);
                    ensure!(
                        parsed.redirect.is_some(),
                        "ERR The client ID you want redirect to does not exist"
                    );
                }
                "PREFIX" => parsed.prefixes.push(Bytes::copy_from_slice(options.value()?)),
                "NOLOOP" => parsed.skips_own = true,
                "BCAST" => parsed.choose(TrackingMode::Broadcast)?,
                "OPTIN" => parsed.choose(TrackingMode::OptIn)?,
                "OPTOUT" => parsed.choose(TrackingMode::OptOut)?,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(parsed)
    }

    fn choose(&mut self, mode: TrackingMode) -> Parsed<()> {
        if self.mode != TrackingMode::AllReads && self.mode != mode {
            return Err(Frame::error(if [self.mode, mode].contains(&TrackingMode::Broadcast) {
                "ERR OPTIN and OPTOUT are not compatible with BCAST"
            } else {
                "ERR You can't specify both OPTIN mode and OPTOUT mode"
            }));
        }
        self.mode = mode;
        Ok(())
    }
}

/// `CLIENT TRACKING ON | OFF [REDIRECT id] [PREFIX prefix]... [BCAST | OPTIN | OPTOUT] [NOLOOP]`
pub fn tracking(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let options = TrackingOptions::parse(connection.front, Options(&args[3..]))?;
    if is_on(&args[2])? {
        start(connection, options)?;
    } else {
        connection.stop_tracking();
    }
    Ok(Frame::OK)
}

/// Turns tracking on, or changes its options.
fn start(connection: &mut Connection, options: TrackingOptions) -> Parsed<()> {
    let TrackingOptions { mode, redirect, prefixes, skips_own } = options;
    let front = connection.front;
    ensure!(
        mode == TrackingMode::Broadcast || prefixes.is_empty(),
        "ERR PREFIX option requires BCAST mode to be enabled"
    );
    if let Some(old) = connection.caching.mode.filter(|old| !old.may_become(mode)) {
        let is_broadcast = [old, mode].contains(&TrackingMode::Broadcast);
        let switch = if is_broadcast { "BCAST mode on/off" } else { "OPTIN/OPTOUT mode" };
        return Err(error!(
            "ERR You can't switch {switch} before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        ));
    }
    if let Some(target) = &redirect {
        check_redirect(connection, target)?;
    }
    let provided = prefixes.len();
    let prefixes = all_prefixes(connection, mode, prefixes);
    check_prefixes(&prefixes, provided)?;
    // Tracking has the same feature level as users.
    if !front.cluster.status.store_stats().has_users {
        // An empty write of that level waits for it, or explains its lack.
        connection.execute_call(Call::internal(Internal::Evict, []))?;
    }
    // After a failure, the clients drop their caches once it succeeds.
    front.cluster.feeds.follow_keys();
    let client = Arc::clone(&connection.client);
    // As in Redis, 0 stands for tracking without a redirection.
    client.state().redirect = Some(redirect.as_ref().map_or(0, |target| target.id));
    let target = redirect.unwrap_or_else(|| Arc::clone(&client));
    let tracker = Tracker { target, client, prefixes, skips_own };
    front.shared.tracking.start(tracker, &front.cluster, &connection.session);
    apply_limit(front);
    connection.caching.mode = Some(mode);
    Ok(())
}

/// Hands the setting `tracking-table-max-keys` to the table of tracked keys.
pub fn apply_limit(front: &FrontEnd) {
    let items_max = front.config.get(Tunable::TrackedKeysMax) as usize;
    front.shared.tracking.lock().set_items_max(items_max);
}

fn check_redirect(connection: &Connection, target: &Client) -> Parsed<()> {
    ensure!(
        target.id == connection.client.id || !target.state().ignores_pushes,
        "ERR The client to redirect to must first send CLIENT ID, or subscribe"
    );
    let user = &connection.identity.user;
    let has_same_user = target.state().user() == user.name;
    ensure!(has_same_user || user.is_unrestricted(), "NOPERM that client has another user");
    Ok(())
}

/// Returns the new prefixes, followed by those that the client has already.
fn all_prefixes(
    connection: &Connection,
    mode: TrackingMode,
    mut prefixes: Vec<Bytes>,
) -> Vec<Bytes> {
    if mode == TrackingMode::Broadcast && prefixes.is_empty() {
        prefixes.push(Bytes::new());
    }
    let table = connection.front.shared.tracking.lock();
    if let Some(tracker) = table.trackers.get(&connection.client.id) {
        // The empty prefix may be repeated, as by a second `BCAST`. Any other overlaps with itself.
        if tracker.prefixes.iter().any(Bytes::is_empty) {
            prefixes.retain(|prefix| !prefix.is_empty());
        }
        prefixes.extend_from_slice(&tracker.prefixes);
    }
    prefixes
}

/// The first `provided` prefixes are from this command.
fn check_prefixes(prefixes: &[Bytes], provided: usize) -> Parsed<()> {
    ensure!(prefixes.len() <= PREFIXES_MAX, "ERR a client has at most {PREFIXES_MAX} prefixes");
    for (index, prefix) in prefixes.iter().enumerate() {
        for (other_index, other) in prefixes.iter().enumerate().skip(index + 1) {
            if other.starts_with(prefix) || prefix.starts_with(other) {
                let which = if other_index < provided { "another provided" } else { "an existing" };
                return Err(error!(
                    "ERR Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single \
                     client must not overlap.",
                    text(prefix),
                    text(other)
                ));
            }
        }
    }
    Ok(())
}

/// `CLIENT CACHING YES | NO`
pub fn caching(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let mode = connection.caching.mode;
    ensure!(
        mode.is_some(),
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
         OPTOUT mode enabled"
    );
    match &*keyword(&args[2]) {
        "YES" => ensure!(
            mode == Some(TrackingMode::OptIn),
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
        ),
        "NO" => ensure!(
            mode == Some(TrackingMode::OptOut),
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
        ),
        _ => return Err(SYNTAX_ERROR),
    }
    connection.caching.is_opted = true;
    Ok(Frame::OK)
}

/// Applies a queued `CLIENT CACHING` before the transaction. Local commands run after its reads,
/// which would leave these untracked.
pub fn prepare_transaction(connection: &mut Connection, calls: &[Call]) {
    if connection.caching.mode == Some(TrackingMode::OptIn)
        && calls.iter().any(|call| call.spec.is(Local::ClientCaching))
    {
        connection.caching.is_opted = true;
    }
}

/// `CLIENT GETREDIR`. The reply is -1 while tracking is off.
pub fn getredir(connection: &mut Connection) -> Outcome {
    Ok(connection.client.state().redirect.map_or(-1, |id| id as i64).into())
}

/// `CLIENT TRACKINGINFO`
pub fn info(connection: &mut Connection) -> Outcome {
    let redirect = getredir(connection)?;
    let Caching { mode, is_opted, .. } = connection.caching;
    let mut flags = match mode {
        None => vec!["off"],
        Some(TrackingMode::AllReads) => vec!["on"],
        Some(TrackingMode::Broadcast) => vec!["on", "bcast"],
        Some(TrackingMode::OptIn) if is_opted => vec!["on", "optin", "caching-yes"],
        Some(TrackingMode::OptIn) => vec!["on", "optin"],
        Some(TrackingMode::OptOut) if is_opted => vec!["on", "optout", "caching-no"],
        Some(TrackingMode::OptOut) => vec!["on", "optout"],
    };
    let table = connection.front.shared.tracking.lock();
    let tracker = table.trackers.get(&connection.client.id);
    if tracker.is_some_and(|tracker| tracker.skips_own) {
        flags.push("noloop");
    }
    if tracker.is_some_and(|tracker| tracker.is_broken()) {
        flags.push("broken_redirect");
    }
    let prefixes = tracker.map_or(&[][..], |tracker| &tracker.prefixes);
    Ok(Frame::fields([
        ("flags", Frame::Set(flags.into_iter().map(Frame::from).collect())),
        ("redirect", redirect),
        ("prefixes", Frame::bulks(prefixes)),
    ]))
}
