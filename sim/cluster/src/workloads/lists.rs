//! Transactions over keys without hash tags, which must be strictly serializable. The requests and
//! the checks are in `squall_test_support::list_append`.

use super::client::{Client, Failure};
use super::{Verdict, Workload, drills};
use crate::plan::Step;
use redis::{Value, cmd};
use squall_api::features;
use squall_sim::World;
use squall_test_support::list_append::{
    Command, Connection, Form, Generator, History, Next, Reply,
};
use std::sync::OnceLock;
use std::time::Duration;

/// All clients start a burst at each multiple of this time, so even few transactions overlap.
const PERIOD_MS: u64 = 1_800;
/// They also start one this long before each fault, which so meets transactions at all their steps.
const LEAD_MS: u64 = 15;
const BURST: usize = 6;
/// The client that only reads single keys. Such a read is quick, so its bursts have more requests.
const READER: usize = 6;
const BURST_OF_READER: usize = 3 * BURST;

pub(crate) struct Lists {
    generator: Generator,
    faults_ms: Vec<u64>,
    /// The cluster had the feature level for requests across partitions at the first burst.
    must_cross: OnceLock<bool>,
    final_history: OnceLock<History>,
}

impl Lists {
    pub fn new(world: &World, steps: &[Step]) -> Self {
        Self {
            generator: Generator::new(Form::ALL, world.random("lists").bits()),
            faults_ms: steps.iter().map(|step| step.at.as_millis() as u64).collect(),
            must_cross: OnceLock::new(),
            final_history: OnceLock::new(),
        }
    }

    /// Checks a restored store, after the run's own check.
    pub fn check_cut(&self, store: &mut dyn Connection) -> Verdict {
        let Some(history) = self.final_history.get() else { return Ok(()) };
        history.check_cut(&self.generator.read_lists(store)?.ok_or("a key has no partition")?)
    }

    fn next_burst_ms(&self, now_ms: u64) -> u64 {
        let early = self.faults_ms.iter().map(|at_ms| at_ms.saturating_sub(LEAD_MS));
        early
            .filter(|at_ms| *at_ms > now_ms)
            .fold((now_ms + 1).next_multiple_of(PERIOD_MS), u64::min)
    }
}

impl Workload for Lists {
    fn clients(&self) -> usize {
        READER + 1
    }

    fn step(&self, number: usize, client: &mut Client) -> Verdict {
        let now_ms = client.cluster.world.now().as_millis() as u64;
        std::thread::sleep(Duration::from_millis(self.next_burst_ms(now_ms) - now_ms));
        let has_level = || client.cluster.checker.level() >= features::CROSS_PARTITION;
        let must_cross = *self.must_cross.get_or_init(has_level);
        let is_reader = number == READER;
        let request = if is_reader { Generator::read_one } else { Generator::step };
        let burst = if is_reader { BURST_OF_READER } else { BURST };
        for _ in 0..burst {
            client.pause(3);
            let next = client
                .open()
                .ok()
                .map(|open| request(&self.generator, &mut Port { open, must_cross }))
                .transpose()?;
            // Without a change now and then, no client would reach a node that has joined.
            if next != Some(Next::SameConnection) || client.random.chance(0.03) {
                client.change_node();
            }
        }
        Ok(())
    }

    fn check(&self, client: &mut Client) -> Verdict {
        let history = client.retry(|client| {
            let history = client.open().map_or(Ok(None), |open| {
                self.generator.finish(&mut Port { open, must_cross: true })
            })?;
            if history.is_none() {
                client.change_node();
                client.pause(500);
            }
            Ok(history.ok_or(Failure::Refused))
        })?;
        let successes =
            Vec::from_iter(Form::ALL.iter().map(|&form| (form, self.generator.successes(form))));
        client.cluster.world.note(format!("transactions that succeeded: {successes:?}"));
        let history = self.final_history.get_or_init(|| history);
        history.check().map_err(|violation| format!("not serializable: {violation}"))?;
        if self.must_cross.get() == Some(&true) { drills::run(client) } else { Ok(()) }
    }
}

struct Port<'a> {
    open: &'a mut redis::Connection,
    must_cross: bool,
}

impl Connection for Port<'_> {
    fn exchange(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        // Below feature level 7, a script that leaves its slot fails, and its earlier writes stay.
        if !self.must_cross && commands.iter().any(|words| words[0] == "EVAL") {
            return None;
        }
        let pack = |words: &Command| cmd(&words[0]).arg(&words[1..]).get_packed_command();
        self.open.send_packed_command(&Vec::from_iter(commands.iter().flat_map(pack))).ok()?;
        let replies = commands.iter().map(|_| self.open.recv_response().ok().map(convert));
        // Below that level, such an error is right. The request then counts as one without a reply.
        replies
            .collect::<Option<Vec<_>>>()
            .filter(|all| self.must_cross || !all.iter().any(is_cross_slot))
    }
}

fn is_cross_slot(reply: &Reply) -> bool {
    match reply {
        Reply::Error(text) => text.starts_with("CROSSSLOT"),
        Reply::Array(items) => items.iter().any(is_cross_slot),
        _ => false,
    }
}

fn convert(value: Value) -> Reply {
    match value {
        Value::Nil => Reply::Nil,
        Value::Int(number) => Reply::Integer(number),
        Value::Okay => Reply::Text("OK".into()),
        Value::SimpleString(text) => Reply::Text(text),
        Value::BulkString(bytes) => Reply::Text(String::from_utf8_lossy(&bytes).into_owned()),
        Value::Array(items) => Reply::Array(items.into_iter().map(convert).collect()),
        Value::ServerError(error) => {
            Reply::Error(format!("{} {}", error.code(), error.details().unwrap_or_default()))
        }
        other => Reply::Error(format!("{other:?}")),
    }
}
