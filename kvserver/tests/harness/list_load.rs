//! Clients that run transactions over lists through all nodes, for the check of serializability.
//! The requests and the checks are in `squall_test_support::list_append`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use squall_kvserver::config::ClusterConfig;
use squall_test_support::list_append::{
    self, Command, Connection, Form, Generator, History, Lists, Next,
};

use super::{Cluster, Redis, Reply, eventually};

const CLIENTS: usize = 6;
/// A client then moves to the next node, so a restarted node gets clients again.
const TRANSACTIONS_PER_CONNECTION: usize = 50;
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A load on database 0 that runs until it is stopped or dropped.
pub struct ListLoad {
    /// Gives the moments around a cut, and the history of a cluster that is gone.
    pub generator: Arc<Generator>,
    stopping: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl ListLoad {
    /// Starts clients that use these forms, at all nodes of the configuration file.
    pub fn start(cluster: &Cluster, forms: &[Form]) -> ListLoad {
        ListLoad::start_with(cluster, Generator::new(forms, fastrand::u64(..)))
    }

    pub fn start_with(cluster: &Cluster, generator: Generator) -> ListLoad {
        let generator = Arc::new(generator);
        let stopping = Arc::new(AtomicBool::new(false));
        let clients = Vec::from_iter((0..CLIENTS).map(|node| {
            let (config, generator, stopping) =
                (cluster.config(), generator.clone(), stopping.clone());
            thread::spawn(move || work(&config, node, &generator, &stopping))
        }));
        ListLoad { generator, stopping, clients }
    }

    /// Waits until each of these forms has `count` more [successes](Generator::successes).
    #[track_caller]
    pub fn wait_for_successes(&self, forms: &[Form], count: usize) {
        let goals =
            Vec::from_iter(forms.iter().map(|&form| self.generator.successes(form) + count));
        for (&form, goal) in forms.iter().zip(goals) {
            eventually(&format!("{count} more transactions of {form:?} succeed"), || {
                assert!(!self.clients.iter().any(JoinHandle::is_finished), "a client has failed");
                (self.generator.successes(form) >= goal).then_some(())
            });
        }
    }

    /// Waits for the transactions in progress.
    pub fn stop(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.clients.drain(..).for_each(|client| client.join().unwrap());
    }

    /// Stops the load, reads all keys, and returns the history, which must be serializable.
    #[track_caller]
    pub fn check(&mut self, cluster: &Cluster) -> History {
        self.stop();
        let history = at_any_node(cluster, |redis| self.generator.finish(redis).unwrap());
        let successes = Form::ALL.iter().map(|&form| (form, self.generator.successes(form)));
        println!("transactions that succeeded: {:?}", Vec::from_iter(successes));
        history.check().unwrap_or_else(|violation| panic!("{violation}"));
        history
    }

    /// Reads the keys of the stopped load, for example from a restored cluster.
    pub fn read_cut(&self, cluster: &Cluster) -> Lists {
        assert!(self.clients.is_empty(), "the load still runs");
        at_any_node(cluster, |redis| self.generator.read_lists(redis).unwrap())
    }
}

impl Drop for ListLoad {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
    }
}

fn work(config: &ClusterConfig, first_node: usize, generator: &Generator, stopping: &AtomicBool) {
    let is_running = |_: &usize| !stopping.load(Ordering::SeqCst);
    for node in (first_node..).take_while(is_running) {
        if let Some(mut redis) = connect(config, node) {
            for _ in (0..TRANSACTIONS_PER_CONNECTION).take_while(is_running) {
                if generator.step(&mut redis).unwrap() == Next::OtherNode {
                    break;
                }
            }
        }
        thread::sleep(RETRY_PAUSE);
    }
}

fn connect(config: &ClusterConfig, node: usize) -> Option<Redis> {
    let password = config.settings.password.as_ref();
    let password = password.map(|password| str::from_utf8(password.expose()).unwrap());
    Redis::connect_as(config.nodes[node % config.nodes.len()].redis_address(), password).ok()
}

fn at_any_node<T>(cluster: &Cluster, read: impl Fn(&mut Redis) -> Option<T>) -> T {
    let (config, mut nodes) = (cluster.config(), 0..);
    eventually("all lists are read", || read(&mut connect(&config, nodes.next()?)?))
}

impl Connection for Redis {
    fn exchange(&mut self, commands: &[Command]) -> Option<Vec<list_append::Reply>> {
        Some(self.pipeline(commands).ok()?.into_iter().map(convert).collect())
    }
}

fn convert(reply: Reply) -> list_append::Reply {
    use list_append::Reply::{Array, Error, Integer, Nil, Text};
    match reply {
        Reply::Nil => Nil,
        Reply::Integer(number) => Integer(number),
        Reply::Status(_) | Reply::Bulk(_) => Text(reply.text()),
        Reply::Error(text) => Error(text),
        Reply::Array(items) => Array(items.into_iter().map(convert).collect()),
    }
}
