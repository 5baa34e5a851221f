//! Messages, keyspace events and monitors across nodes.

use nix::sys::signal::Signal;

use crate::harness::{Cluster, eventually};

#[test]
fn first_subscriber_of_a_skipped_node_gets_the_next_message() {
    let cluster = Cluster::start_with_all_features();
    let mut publisher = cluster.redis(1);
    for id in [2, 3] {
        let mut subscriber = cluster.redis(id);
        assert_eq!(subscriber.run("PING"), "PONG");
        assert_eq!(publisher.run(&format!("PUBLISH {id} early")), "0");
        subscriber.send(format!("SUBSCRIBE {id}\r\n").as_bytes()).unwrap();
        while publisher.run(&format!("PUBSUB NUMSUB {id}")) == format!("[{id} 0]") {}
        assert_eq!(publisher.run(&format!("PUBLISH {id} next")), "1");
        assert_eq!(subscriber.next(), format!("[subscribe {id} 1]"));
        assert_eq!(subscriber.next(), format!("[message {id} next]"));
    }
}

#[test]
fn subscribers_receive_each_message_once_from_any_node() {
    let mut cluster = Cluster::start_with_all_features();
    let [mut exact, mut pattern, mut publisher] = [1, 2, 3].map(|node| cluster.redis(node));
    assert_eq!(
        exact.run("SUBSCRIBE news; SSUBSCRIBE news"),
        "[subscribe news 1], [ssubscribe news 1]"
    );
    assert_eq!(pattern.run("PSUBSCRIBE n*"), "[psubscribe n* 1]");
    eventually("the nodes reach each other", || {
        (publisher.run("PUBSUB NUMSUB news; PUBSUB NUMPAT") == "[news 1], 1").then_some(())
    });
    assert_eq!(
        publisher.run("SPUBLISH news s; PUBLISH news 1; MULTI; PUBLISH news 2; EXEC"),
        "1, 2, OK, QUEUED, [2]"
    );
    publisher.run(r#"EVAL "redis.call('publish', 'news', 3)" 0"#);
    assert_eq!(exact.next(), "[smessage news s]");
    for number in 1..=3 {
        assert_eq!(
            [exact.next(), pattern.next()],
            [format!("[message news {number}]"), format!("[pmessage n* news {number}]")]
        );
    }
    cluster.kill_node(2);
    assert_eq!(publisher.run("PUBLISH news 4"), "1");
    assert_eq!([exact.next(), exact.run("PING")], ["[message news 4]", "[pong ]"]);
}

#[test]
fn keyspace_events_and_the_change_feed_name_the_command() {
    let cluster = Cluster::start_with_all_features();
    let (mut subscriber, mut redis) = (cluster.redis(1), cluster.redis(2));
    subscriber.run("SUBSCRIBE __keyspace@3__:key");
    redis.run(
        "CONFIG SET notify-keyspace-events KA; SET key 0; SELECT 3; LPUSH key a; PEXPIRE key 1",
    );
    for event in ["lpush", "expire", "expired"] {
        assert_eq!(subscriber.next(), format!("[message __keyspace@3__:key {event}]"));
    }
    assert_eq!(redis.run("CHANGES 0 COUNT 1 BLOCK 0"), "[2 [[2 modified key lpush]]]");
}

#[test]
fn a_monitor_sees_other_nodes_and_no_password() {
    let cluster = Cluster::start_with_all_features();
    let leader = cluster.wait_for_leader();
    let mut monitor = cluster.redis(leader);
    assert_eq!(monitor.run("MONITOR"), "OK");
    cluster.redis(leader % 3 + 1).run(r#"AUTH secret; SET key "a\n""#);
    assert!(monitor.next().ends_with(r#"] "AUTH" "(redacted)""#));
    assert!(monitor.next().ends_with(r#"] "SET" "key" "a\n""#));
}

#[test]
fn a_subscriber_that_reads_nothing_is_disconnected() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &["output_bytes_max=1048576"]);
    cluster.start_all();
    let (mut subscriber, mut redis) = (cluster.redis(1), cluster.redis(1));
    subscriber.run("SUBSCRIBE news");
    let message = "x".repeat(1 << 20);
    eventually("it is gone", || {
        (redis.call(&["PUBLISH", "news", &message]).integer() == 0).then_some(())
    });
}

#[test]
fn messages_stay_in_order_when_the_subscribers_node_pauses() {
    let cluster = Cluster::start(&[]);
    let leader = cluster.wait_for_leader();
    let (mut publisher, mut subscriber) = (cluster.redis(leader), cluster.redis(leader % 3 + 1));
    subscriber.run("SUBSCRIBE news");
    let mut numbers = 0..;
    // Returns whether the subscriber's node has responded.
    let mut publish = || {
        let command = |number| ["PUBLISH", "news", &format!("{number:0500}")].map(String::from);
        let batch = Vec::from_iter(numbers.by_ref().take(5).map(command).map(Vec::from));
        publisher.pipeline(&batch).unwrap()[0].integer() == 1
    };
    cluster.signal(leader % 3 + 1, Signal::SIGSTOP);
    (0..1000).for_each(|_| _ = publish());
    cluster.signal(leader % 3 + 1, Signal::SIGCONT);
    while !publish() {}
    eventually("the end is delivered", || (publisher.run("PUBLISH news end") == "1").then_some(()));
    let messages = std::iter::repeat_with(|| subscriber.next());
    let messages = Vec::from_iter(messages.take_while(|message| !message.contains("end")));
    assert!(messages.len() > 5 && messages.is_sorted(), "{} messages", messages.len());
}
