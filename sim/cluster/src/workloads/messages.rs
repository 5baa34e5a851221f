//! Publishers and subscribers: a subscription receives a message at most once, and none from an
//! entry that was committed before it began. The plain messages of one connection arrive in order,
//! and so do the messages in the log of one group.
//!
//! A plain `PUBLISH` is not in the log, and a slow link may carry it to a later subscription.

use super::client::{Client, Failure, Outcome, words};
use super::{LIMIT_STEPS, UNSEEN, Verdict, Workload, lock};
use crate::checker::Checker;
use squall_api::partitions::{GroupId, SLOTS};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const PUBLISHERS: usize = 2;
const SUBSCRIBERS: usize = 3;
/// The plain messages of a series are named `NAME.0`, `NAME.1` and so on.
const SERIES_LENGTH: usize = 3;
/// Keyspace events use this channel, with the key as the message. So do all publishers.
const CHANNEL: &str = "__keyevent@5__:sadd";
const DATABASE: u8 = 5;
const SCRIPT: &str = "redis.call('INCR', 'unseen-count') \
    redis.call('PUBLISH', ARGV[1], ARGV[2]) while ARGV[3] do end";

/// How a message is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Plain,
    Transaction,
    Script,
    Event,
    StoppedScript,
}

const DELIVERED: [Source; 4] = [Source::Plain, Source::Transaction, Source::Script, Source::Event];

#[derive(Default)]
struct Record {
    plain: BTreeSet<String>,
    refused: BTreeSet<String>,
    acknowledged: BTreeSet<String>,
    received: BTreeSet<String>,
    /// The messages in the log, if one group had the whole database when they were sent.
    logged: BTreeMap<String, Logged>,
}

struct Logged {
    group: GroupId,
    sent: Duration,
    acknowledged: Option<Duration>,
}

struct Subscription {
    past: BTreeSet<String>,
    received: BTreeSet<String>,
    /// For each group, when the latest of the received messages was sent.
    latest: BTreeMap<GroupId, Duration>,
}

/// Returns the group that has all keys of the database, if one has.
fn only_group(root: &Checker) -> Option<GroupId> {
    let groups = Vec::from_iter(root.partitions().iter().map(|group| group.partition()));
    let whole =
        groups.iter().find(|own| own.scope.has(DATABASE, 0) && own.scope.has(DATABASE, SLOTS - 1));
    if groups.is_empty() { Some(GroupId::ROOT) } else { whole.map(|own| own.group) }
}

impl Record {
    fn subscription(&self) -> Subscription {
        let past = self
            .acknowledged
            .union(&self.received)
            .filter(|message| !self.plain.contains(*message));
        let past = past.cloned().collect();
        Subscription { past, received: BTreeSet::new(), latest: BTreeMap::new() }
    }

    /// `group` has the database now. If it had it at the send, too, its log has the message.
    fn check_order(
        &self,
        subscription: &mut Subscription,
        message: &str,
        group: Option<GroupId>,
    ) -> Verdict {
        let Some(logged) = self.logged.get(message).filter(|own| Some(own.group) == group) else {
            return Ok(());
        };
        let latest = subscription.latest.entry(logged.group).or_default();
        require!(
            logged.acknowledged.is_none_or(|acknowledged| acknowledged >= *latest),
            "a subscriber received {message} after one that was sent after its acknowledgement"
        );
        *latest = logged.sent.max(*latest);
        Ok(())
    }

    fn receive(&mut self, subscription: &mut Subscription, message: &str) -> Verdict {
        require!(
            !subscription.past.contains(message),
            "a subscriber received {message}, committed before it subscribed"
        );
        require!(
            subscription.received.insert(message.into()),
            "a subscriber received {message} twice"
        );
        if let Some((series, _)) = message.split_once('.') {
            let later =
                subscription.received.range(message.to_owned()..format!("{series}.~")).nth(1);
            require!(later.is_none(), "a subscriber received {message} after {later:?}");
        }
        self.received.insert(message.into());
        Ok(())
    }

    fn check(&self) -> Verdict {
        let refused = self.refused.intersection(&self.received).next();
        refused.map_or(Ok(()), |message| {
            Err(format!("a subscriber received {message}, which was refused"))
        })
    }
}

#[derive(Default)]
pub(super) struct Messages(Mutex<Record>);

/// Subscribes on a new connection.
fn subscribe(client: &mut Client) -> Verdict<Outcome> {
    client.change_node();
    client.next_timeout = Some(Duration::from_secs(6));
    let command = *client.random.choice(&[["SUBSCRIBE", CHANNEL], ["PSUBSCRIBE", "__key*:sadd"]]);
    client.call(&command)
}

fn next_message(client: &mut Client) -> Option<String> {
    words(&client.receive()?).pop()
}

impl Messages {
    fn publish(&self, source: Source, client: &mut Client) -> Verdict<Outcome<String>> {
        self.send(source, format!("{UNSEEN}-{}", client.token()), client)
    }

    /// Stops at a failure, because the client then changes its connection.
    fn publish_series(&self, client: &mut Client) -> Verdict {
        let series = format!("{UNSEEN}-{}", client.token());
        for number in 0..SERIES_LENGTH {
            if self.send(Source::Plain, format!("{series}.{number}"), client)?.is_err() {
                break;
            }
        }
        Ok(())
    }

    fn send(
        &self,
        source: Source,
        message: String,
        client: &mut Client,
    ) -> Verdict<Outcome<String>> {
        client.database = DATABASE;
        if let Some(group) = only_group(&client.cluster.checker).filter(|_| source != Source::Plain)
        {
            let logged = Logged { group, sent: client.cluster.world.now(), acknowledged: None };
            lock(&self.0).logged.insert(message.clone(), logged);
        }
        let outcome = match source {
            Source::Plain => {
                lock(&self.0).plain.insert(message.clone());
                client.call(&["PUBLISH", CHANNEL, &message])
            }
            Source::Transaction => {
                client.transaction(&[&["INCR", "unseen-count"], &["PUBLISH", CHANNEL, &message]])
            }
            Source::Script => client.call(&["EVAL", SCRIPT, "0", CHANNEL, &message]),
            Source::Event => client.transaction(&[&["SADD", &message, "x"], &["DEL", &message]]),
            Source::StoppedScript => {
                client.call(&["EVAL", SCRIPT, "0", CHANNEL, &message, "endless"])
            }
        }?;
        match outcome {
            Ok(_) => {
                let record = &mut *lock(&self.0);
                record.acknowledged.insert(message.clone());
                if let Some(logged) = record.logged.get_mut(&message) {
                    logged.acknowledged = Some(client.cluster.world.now());
                }
            }
            Err(Failure::Refused) => _ = lock(&self.0).refused.insert(message.clone()),
            Err(Failure::Unknown) => {}
        }
        Ok(outcome.map(|_| message))
    }

    fn listen(&self, client: &mut Client) -> Verdict {
        let mut subscription = lock(&self.0).subscription();
        let count = if subscribe(client)?.is_ok() { 1 + client.random.index(16) } else { 0 };
        while subscription.received.len() < count
            && !client.cluster.traffic.stop.load(Relaxed)
            && let Some(message) = next_message(client)
        {
            let (group, mut record) = (only_group(&client.cluster.checker), lock(&self.0));
            record.receive(&mut subscription, &message)?;
            record.check_order(&mut subscription, &message, group)?;
        }
        Ok(())
    }
}

impl Workload for Messages {
    fn clients(&self) -> usize {
        PUBLISHERS + SUBSCRIBERS
    }

    fn setup(&self) -> &[&[&str]] {
        &[LIMIT_STEPS, &["CONFIG", "SET", "notify-keyspace-events", "Es"]]
    }

    fn step(&self, number: usize, client: &mut Client) -> Verdict {
        client.pause(1_000);
        if number >= PUBLISHERS {
            return self.listen(client);
        }
        let source = if client.random.chance(0.04) {
            Source::StoppedScript
        } else {
            *client.random.choice(&DELIVERED)
        };
        match source {
            Source::Plain => self.publish_series(client),
            source => self.publish(source, client).map(drop),
        }
    }

    fn check(&self, client: &mut Client) -> Verdict {
        let mut subscriber = Client::new(&client.cluster, self.clients() + 1);
        for source in DELIVERED {
            let arrives = |subscriber: &mut Client| {
                subscriber.retry(|subscriber| {
                    // A fixed order of nodes could miss all members.
                    (0..subscriber.random.below(8)).for_each(|_| subscriber.change_node());
                    subscribe(subscriber)
                })?;
                // A non-member accepts a plain `PUBLISH`, and reaches no node. It forwards writes
                // if a deposed leader has begun to add it, but it must fail its health check.
                client.retry(|client| client.call(&["PING"]))?;
                let sent = client.retry(|client| self.publish(source, client))?;
                let mut messages = std::iter::from_fn(|| next_message(subscriber));
                Ok(messages.find(|message| *message == sent).ok_or(Failure::Unknown))
            };
            subscriber
                .retry(arrives)
                .map_err(|error| format!("no message arrives ({source:?}): {error}"))?;
        }
        lock(&self.0).check()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_rejects_past_repeated_and_refused_messages() {
        let set = |letters: &str| letters.chars().map(String::from).collect();
        let mut record = Record {
            plain: set("p"),
            refused: set("r"),
            acknowledged: set("ap"),
            received: set("b"),
            logged: BTreeMap::new(),
        };
        let mut subscription = record.subscription();
        assert!(record.check().is_ok());
        let passes = ["a", "b", "p", "p", "r"]
            .map(|message| record.receive(&mut subscription, message).is_ok());
        assert_eq!(passes, [false, false, true, false, true]);
        assert!(record.check().is_err());
    }

    #[test]
    fn record_rejects_a_logged_message_that_a_later_one_has_overtaken() {
        let (mut record, group) = (Record::default(), GroupId::ROOT);
        for (message, sent, acknowledged) in [("a", 1, 2), ("b", 3, 6), ("c", 4, 5)] {
            let [sent, acknowledged] = [sent, acknowledged].map(Duration::from_secs);
            let logged = Logged { group, sent, acknowledged: Some(acknowledged) };
            record.logged.insert(message.into(), logged);
        }
        let mut subscription = record.subscription();
        let passes = ["c", "b", "a"]
            .map(|message| record.check_order(&mut subscription, message, Some(group)).is_ok());
        assert_eq!(passes, [true, true, false]);
    }

    #[test]
    fn record_accepts_gaps_in_a_series_but_no_other_order() {
        let mut record = Record::default();
        let mut subscription = record.subscription();
        let passes = ["t10.1", "t1.0", "t1.2", "t1.1"]
            .map(|message| record.receive(&mut subscription, message).is_ok());
        assert_eq!(passes, [true, true, true, false]);
    }
}
