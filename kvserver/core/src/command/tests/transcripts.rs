//! Runs `kvserver/transcripts/store/`, and checks that no command lacks a transcript.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use squall_resp::{Frame, Protocol};
use squall_transcripts::{Folder, NoReply, Server, on_the_wire};

use super::Client;
use crate::command::prelude::{is, parse_integer};
use crate::command::{Call, Spec};

/// 2026-01-01. Patterns for the present time expect a plausible one.
const START_MS: u64 = 1_767_225_600_000;

/// Stands in for the front end, with one client.
struct StoreServer {
    client: Client,
    reply: Option<Frame>,
}

impl Server for StoreServer {
    fn send(&mut self, client: usize, arguments: Vec<Bytes>) {
        assert_eq!(client, 1, "a transcript with several clients belongs in connection/");
        let selected = match &arguments[..] {
            [name, index] if is(name, "SELECT") => parse_integer(index),
            _ => None,
        };
        let reply = self.client.call(arguments).unwrap_or_else(|refusal| refusal);
        if let Some(index) = selected
            && reply == Frame::OK
        {
            self.client.database = index as u8;
        }
        self.reply = Some(on_the_wire(&reply, self.client.protocol));
    }

    fn receive(&mut self, _client: usize) -> Result<Frame, NoReply> {
        self.reply.take().ok_or(NoReply::TimedOut)
    }

    fn sleep(&mut self, duration: Duration) {
        self.client.now_ms += duration.as_millis() as u64;
    }
}

impl StoreServer {
    fn new(protocol: Protocol, client: Client) -> Self {
        Self { client: Client { protocol, now_ms: START_MS, ..client }, reply: None }
    }
}

/// Runs each command on cold values, and compares the state with that of a store without a tier.
struct ColdServer {
    tiered: StoreServer,
    plain: StoreServer,
}

impl Server for ColdServer {
    fn send(&mut self, client: usize, arguments: Vec<Bytes>) {
        let is_write = Call::find(arguments.clone()).is_ok_and(|call| !call.is_query());
        self.tiered.send(client, arguments.clone());
        self.plain.send(client, arguments.clone());
        let (tiered, plain) = (&mut self.tiered.client, &self.plain.client);
        if is_write {
            assert!(tiered.save(0).bytes() == plain.snapshot(), "{arguments:?}");
        }
        while tiered.machine.tidy(0) {}
        let [store, plain] = [&tiered.machine, &plain.machine].map(|machine| machine.store());
        assert_eq!((store.bytes(), store.take_panics()), (plain.bytes(), plain.take_panics()));
        assert_eq!((store.tier_sizes().unsaved_bytes, store.tier_sizes().warm_bytes), (0, 0));
    }

    fn receive(&mut self, client: usize) -> Result<Frame, NoReply> {
        self.tiered.receive(client)
    }

    fn sleep(&mut self, duration: Duration) {
        self.tiered.sleep(duration);
        self.plain.sleep(duration);
    }
}

#[test]
fn store_transcripts_match() {
    Folder::Store.check(|protocol| StoreServer::new(protocol, Client::new()));
}

#[test]
fn store_transcripts_match_with_cold_values() {
    Folder::Store.check(|protocol| ColdServer {
        tiered: StoreServer::new(protocol, Client::with_tier()),
        plain: StoreServer::new(protocol, Client::new()),
    });
}

#[test]
fn every_command_has_a_transcript() {
    let mut faults = Vec::new();
    for folder in [Folder::Store, Folder::Connection] {
        let commands = folder.commands();
        let specs = commands.iter().filter_map(|arguments| Spec::of(arguments).ok());
        let tested: BTreeSet<&str> = specs.map(Spec::name).collect();
        for spec in Spec::all().filter(|spec| folder_of(spec) == Some(folder)) {
            if !tested.contains(spec.name) {
                let command = spec.name.to_uppercase().replace('|', " ");
                faults.push(format!("{command} is in no transcript of {}/", folder.name()));
            }
        }
    }
    assert!(
        faults.is_empty(),
        "\n{}\nAdd lines with the command to the file for its type, and run `make transcripts` to \
         record their replies. Start a line with `@squall` if Redis 8 lacks the command. \
         docs/testing.md describes the format.",
        faults.join("\n")
    );
}

/// Returns `None` for a command that only groups its subcommands.
fn folder_of(spec: &Spec) -> Option<Folder> {
    if spec.action.local.is_some() {
        Some(Folder::Connection)
    } else {
        spec.action.is_of_store().then_some(Folder::Store)
    }
}
