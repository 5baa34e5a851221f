//! The command line of `kvserver`.

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, Parser, Subcommand};

use crate::check_config::CheckConfig;
use crate::recover;

const AFTER_HELP: &str = "\
Examples:
  kvserver                                   three nodes on this machine, data in ./squall-data
  kvserver -f test.conf                      the nodes of test.conf that are on this machine
  kvserver -f test.conf -n 5                 the same; creates a missing test.conf with five nodes
  kvserver -f test.conf --id 1               only node 1 (node0 in the file)
  kvserver -f test.conf --id 4 --join        a new node; then run `kvctl node add 4`
  kvserver check-config test.conf            the effective settings, and any errors
  kvserver health --id 1 -f test.conf        exit code 0 if node 1 is ready for clients
  kvserver recover --help                    recovery from the directories of stopped nodes

  redis-cli -p 7379 set greeting hello       any Redis client, any node
  kvctl status                               each node's role and progress
  curl http://127.0.0.1:7479/metrics         for Prometheus

Log lines go to standard error; `kvctl log-level debug` shows more. Ctrl-C stops cleanly. SIGUSR1
lists a node's fibers on its standard error, with what each waits for and where. Certificates are
reloaded when their files change, and on SIGHUP.
Exit codes: 0 stopped on request, 1 failed while running, 2 cannot run as configured, 3 not a
member of the cluster (removed, or its data were lost).";

/// A replicated, linearizable, durable key-value store that any Redis client can use.
#[derive(Parser)]
#[command(name = "kvserver", version, after_help = AFTER_HELP)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Option<Action>,
    /// The configuration file, the same for every node; TOML if the name ends in .toml. By default
    /// cluster.conf in the data directory.
    #[arg(short, long = "config", global = true, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// The data directory; each node uses a subdirectory. By default ./squall-data.
    #[arg(long, alias = "data", global = true, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The same as -f FILE.
    #[arg(conflicts_with = "file", value_name = "FILE")]
    pub bare_file: Option<PathBuf>,
    /// If the configuration file does not exist, create it with this many nodes.
    #[arg(short, value_name = "NODES")]
    pub n: Option<usize>,
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Each of these selects a single node.
#[derive(Args, Default, PartialEq)]
pub struct NodeArguments {
    /// Run only this node. Ids count from 1: node 1 is node0 in the configuration file. By default
    /// the node whose address belongs to this host.
    #[arg(long)]
    pub id: Option<u64>,
    /// Join an existing cluster: a node without data waits for `kvctl node add` instead of
    /// bootstrapping a new one. The cluster's id comes from the configuration file or a running
    /// node.
    #[arg(long)]
    pub join: bool,
    /// The most worker threads that the node uses. By default one for each CPU core that it may
    /// use. It takes as many of them as its load needs, while cores are idle.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub workers: Option<u16>,
    /// Stop when standard input closes, so that the node cannot outlive its supervisor.
    #[arg(long, hide = true)]
    pub supervised: bool,
}

#[derive(Subcommand)]
pub enum Action {
    /// Run a cluster on this machine: one process per node, restarted if it fails.
    Cluster {
        /// If the configuration file does not exist, create it with this many nodes. By default 3.
        #[arg(short, value_name = "NODES")]
        n: Option<usize>,
    },
    /// Run one node in the foreground.
    Node(NodeArguments),
    /// Readiness check: test that a node has caught up with a leader; exit code 1 if not.
    ///
    /// Without -f, reads cluster.conf in the data directory or in /etc/squall.
    Health {
        /// The node's id. By default the node whose address belongs to this host.
        #[arg(long)]
        id: Option<u64>,
        /// Also fail if the node is a learner: a non-voting node that does not count towards
        /// quorum.
        #[arg(long)]
        voter: bool,
    },
    /// Validate a configuration file: print its effective settings, errors and warnings.
    CheckConfig(CheckConfig),
    /// Disaster recovery: create a new cluster from a surviving node's data after quorum is lost.
    Recover(recover::Recover),
    /// Print a tab completion script for a shell.
    Completions {
        /// The shell that will load the script.
        shell: clap_complete::Shell,
    },
}

impl Arguments {
    /// Parses the process's arguments, or exits with a message.
    pub fn parse_or_exit() -> Self {
        let arguments = Self::parse();
        let starts_nodes =
            arguments.bare_file.is_some() || arguments.n.is_some() || arguments.node.selects_node();
        if arguments.command.is_some() && starts_nodes {
            let problem = "only -f and --data-dir may come before a subcommand";
            Self::command().error(ErrorKind::ArgumentConflict, problem).exit();
        }
        if let Some(Action::CheckConfig(check)) = &arguments.command
            && check.bare_file.is_some()
            && arguments.file.is_some()
        {
            Self::command().error(ErrorKind::ArgumentConflict, "name only one file").exit();
        }
        arguments
    }

    /// Returns the name of this process in log lines, until its node is known.
    pub fn log_origin(&self) -> String {
        match (&self.command, &self.node) {
            (Some(Action::Node(NodeArguments { id: Some(id), .. })), _)
            | (_, NodeArguments { id: Some(id), .. }) => format!("node-{id}"),
            (Some(Action::Node(_) | Action::Health { .. }), _) => "node".into(),
            _ => "cluster".into(),
        }
    }
}

impl NodeArguments {
    /// Whether the user has given any of them.
    pub fn selects_node(&self) -> bool {
        *self != Self::default()
    }
}
