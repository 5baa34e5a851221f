//! Transactions over keys without hash tags, which must be strictly serializable. The requests and
//! the checks are in `squall_test_support::list_append`.

use super::client::{Client, Failure};
use super::{Verdict, Workload};
use redis::{Value, cmd};
use squall_sim::World;
use squall_test_support::list_append::{Command, Connection, Form, Generator, Next, Reply};
use std::time::Duration;

/// All clients start a burst at each multiple of this time, so even few transactions overlap.
const PERIOD_MS: u64 = 1_800;
const BURST: usize = 4;

pub(super) struct Lists(Generator);

impl Lists {
    pub fn new(world: &World) -> Self {
        Self(Generator::new(Form::ALL, world.random("lists").bits()))
    }
}

impl Workload for Lists {
    fn clients(&self) -> usize {
        6
    }

    fn step(&self, _: usize, client: &mut Client) -> Verdict {
        let now_ms = client.cluster.world.now().as_millis() as u64;
        std::thread::sleep(Duration::from_millis(PERIOD_MS - now_ms % PERIOD_MS));
        for _ in 0..BURST {
            client.pause(3);
            let next = client.open().ok().map(|open| self.0.step(&mut Port(open))).transpose()?;
            // Without a change now and then, no client would reach a node that has joined.
            if next != Some(Next::SameConnection) || client.random.chance(0.03) {
                client.change_node();
            }
        }
        Ok(())
    }

    fn check(&self, client: &mut Client) -> Verdict {
        let history = client.retry(|client| {
            let history = client.open().map_or(Ok(None), |open| self.0.finish(&mut Port(open)))?;
            if history.is_none() {
                client.change_node();
                client.pause(500);
            }
            Ok(history.ok_or(Failure::Refused))
        })?;
        let successes =
            Vec::from_iter(Form::ALL.iter().map(|&form| (form, self.0.successes(form))));
        client.cluster.world.note(format!("transactions that succeeded: {successes:?}"));
        history.check().map_err(|violation| format!("not serializable: {violation}"))
    }
}

struct Port<'a>(&'a mut redis::Connection);

impl Connection for Port<'_> {
    fn exchange(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        let pack = |words: &Command| cmd(&words[0]).arg(&words[1..]).get_packed_command();
        self.0.send_packed_command(&Vec::from_iter(commands.iter().flat_map(pack))).ok()?;
        commands.iter().map(|_| self.0.recv_response().ok().map(convert)).collect()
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
