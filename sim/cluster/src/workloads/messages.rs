//! Publishers and subscribers: a subscription receives a message at most once, and none from an
//! entry that was committed before it began. The plain messages of one connection arrive in order.
//!
//! A plain `PUBLISH` is not in the log, and a slow link may carry it to a later subscription.

use super::client::{Client, Failure, Outcome, words};
use super::{LIMIT_STEPS, UNSEEN, Verdict, Workload, lock};
use std::collections::BTreeSet;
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
}

struct Subscription {
    past: BTreeSet<String>,
    received: BTreeSet<String>,
}

impl Record {
    fn subscription(&self) -> Subscription {
        let past = self
            .acknowledged
            .union(&self.received)
            .filter(|message| !self.plain.contains(*message));
        Subscription { past: past.cloned().collect(), received: BTreeSet::new() }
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
            Ok(_) => _ = lock(&self.0).acknowledged.insert(message.clone()),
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
            lock(&self.0).receive(&mut subscription, &message)?;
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
                // A non-member accepts a plain `PUBLISH`, but no write.
                client.retry(|client| client.call(LIMIT_STEPS))?;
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
        };
        let mut subscription = record.subscription();
        assert!(record.check().is_ok());
        let passes = ["a", "b", "p", "p", "r"]
            .map(|message| record.receive(&mut subscription, message).is_ok());
        assert_eq!(passes, [false, false, true, false, true]);
        assert!(record.check().is_err());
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
