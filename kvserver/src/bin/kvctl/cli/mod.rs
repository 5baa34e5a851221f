//! The `kvctl` program: runs one subcommand, and turns its result into an exit code.
//!
//! `main.rs` supplies what needs the store as a [`Server`]. Nothing here may use `squall_kvserver`,
//! because `squall-client` compiles this folder too, for its released `kvctl::main`.
//!
//! `arguments.rs` lists the subcommands, whose files are in `data/`, `inspect/`, `admin/`,
//! `bench/`, `backup/` and `import/`. They reach the nodes through `cluster.rs`, and print through
//! `output/`. Those in `data/` use a `session/`, which also works with the URL of a server
//! (`remote/`).

/// Builds a [`Command`] from strings and bytes.
macro_rules! command {
    ($($word:expr),*) => { Vec::from([$(bytes::Bytes::copy_from_slice($word.as_ref())),*]) };
}

mod admin;
mod arguments;
mod backup;
mod bench;
mod cluster;
mod data;
mod export;
mod fingerprint;
mod import;
mod inspect;
mod output;
mod refusal;
mod remote;
mod replies;
mod restore;
mod session;
mod switch;
mod words;

use std::cell::OnceCell;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use clap::error::ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand};
use clap::{CommandFactory, Parser};
use squall_archive::ArchiveError;
use squall_client::config::{ClusterConfig, ConfigError, ConfigFile};
use squall_client::kvctl::{Backup, BackupContent, CommandKind, ScratchStore, Server};
use squall_client::{AdminError, KvClientError, explain};

use admin::snapshot::{self, Snapshot};
use arguments::{Action, Arguments};
use cluster::Cluster;
use output::OutputFormat;
use refusal::Refusal;
use session::Session;

#[cfg(fuzzing)]
pub use import::fuzzing::follow_stream;

/// The name of a Redis command, then its arguments.
type Command = Vec<bytes::Bytes>;

/// The exit code for a missing key, a failed condition or a damaged file.
const NOT_DONE: u8 = 1;
/// The exit code for every other failure.
const FAILED: u8 = 2;

/// Only `kvctl backup` has events to log.
const LOG_FILTER: &str = concat!(
    "error,squall_archive=info,squall_kvserver::archived=info,",
    module_path!(),
    "::backup=info"
);

const NO_LEADER_HINT: &str = "kvctl: start a majority of the nodes to restore the quorum; if they \
    are permanently lost, see `kvctl site takeover --help`";

const NEEDS_FILE: &str = "this subcommand uses more than the Redis port, so it needs the cluster's \
    configuration file: pass that with -f instead of --url";

/// Takes the value of `RUST_LOG`, which may have the released name of this module.
fn log_filter(variable: Option<&str>) -> String {
    variable.map_or(LOG_FILTER.into(), |text| text.replace("squall_client::kvctl", module_path!()))
}

/// Runs `kvctl` with the arguments of this process.
pub fn main(server: &'static dyn Server) -> ExitCode {
    let filter = log_filter(std::env::var("RUST_LOG").ok().as_deref());
    env_logger::Builder::new().parse_filters(&filter).init();
    let contacted = OnceCell::new();
    match run(parse_arguments(), server, &contacted) {
        Ok(code) => code,
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kvctl: {}", explain(error.as_ref()));
            if let Some(config) = contacted.get() {
                print_likely_cause(&error, config);
            }
            let is_damage = server.is_damage(&error)
                || error.downcast_ref().is_some_and(ArchiveError::is_damage);
            ExitCode::from(if is_damage { NOT_DONE } else { FAILED })
        }
    }
}

/// As `Arguments::parse`, but its errors do not repeat a misplaced URL, which may have a password.
fn parse_arguments() -> Arguments {
    Arguments::try_parse().unwrap_or_else(|error| {
        if matches!(error.kind(), DisplayHelp | DisplayHelpOnMissingArgumentOrSubcommand) {
            // Prints the help and exits. Other runs do not pay for rendering the groups.
            Arguments::command_with_groups().get_matches();
        }
        let has = |word: &str| std::env::args_os().any(|argument| argument == word);
        if error.kind() == clap::error::ErrorKind::MissingRequiredArgument
            && has("backup")
            && has("--key")
        {
            eprintln!("kvctl: --key is for TLS; --key-file encrypts, and --match selects keys");
        }
        if !error.use_stderr() || !error.to_string().contains("://") {
            error.exit();
        }
        let text = format!("{}; a server's URL belongs after --url\n", error.kind());
        clap::Error::raw(error.kind(), text).exit()
    })
}

/// A reader such as `head` may close the pipe early.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// An error names only the last failure, which may be the silence of one node while the others
/// refuse this client.
fn print_likely_cause(error: &anyhow::Error, config: &ClusterConfig) {
    let has_no_leader = matches!(error.downcast_ref(), Some(AdminError::NoLeader { .. }))
        || matches!(error.downcast_ref(), Some(KvClientError::NoLeader { .. }));
    let has_failed_at_node = matches!(error.downcast_ref(), Some(AdminError::Node { .. }));
    if (has_no_leader || has_failed_at_node)
        && let Some(refusal) = Refusal::find(config)
    {
        eprintln!("kvctl: {refusal}");
    } else if has_no_leader {
        eprintln!("{NO_LEADER_HINT}");
    }
}

/// Runs the subcommand. If that uses a running cluster, `contacted` receives its configuration.
fn run(
    arguments: Arguments,
    server: &'static dyn Server,
    contacted: &OnceCell<ClusterConfig>,
) -> anyhow::Result<ExitCode> {
    let Arguments { file, timeout, json, target, action } = arguments;
    let format = if json { OutputFormat::Json } else { OutputFormat::Text };
    let timeout = Duration::from_secs(timeout);
    ensure!(file.is_none() || target.url.is_none(), "--url takes the place of --config");
    let file = file.unwrap_or_else(squall_client::config::default_file);
    // Only the subcommands that call this need a configuration file.
    let config = || {
        ensure!(target.url.is_none(), NEEDS_FILE);
        load_config(&file)
    };
    let cluster_of_file = || -> anyhow::Result<Cluster> {
        let mut config = config()?.with_standby_last();
        config.adopt_running_id();
        contacted.get_or_init(|| config.clone());
        Ok(Cluster::new(server, config, timeout, format))
    };
    // Of `import` and `export`, `--user` is that of the other server.
    let has_own_user = matches!(action, Action::Import(_) | Action::Export(_));
    let running_cluster = || {
        let has_login = target.db.is_some() || (target.user.is_some() && !has_own_user);
        ensure!(!has_login, "this subcommand takes neither --user nor --db");
        cluster_of_file()
    };
    let session = || match target.remote()? {
        Some(remote) => Ok(Session::with_server(server, remote, timeout, format)),
        None => Session::with_cluster(cluster_of_file()?, &target),
    };
    match action {
        Action::Put(put) => put.run(&mut session()?),
        Action::Get(get) => get.run(&mut session()?),
        Action::Append(append) => append.run(&mut session()?),
        Action::Del(del) => del.run(&mut session()?),
        Action::List(list) => list.run(&mut session()?),
        Action::Exec(exec) => exec.run(&mut session()?),
        Action::Watch(watch) => watch.run(&mut session()?),
        Action::Shell => data::shell::run(&mut session()?),
        Action::Bench(bench) => bench.run(&running_cluster()?),
        Action::Status(status) => status.run(&running_cluster()?),
        Action::Doctor(doctor) => doctor.run(&running_cluster()?),
        Action::Latency => inspect::latency::run(&running_cluster()?),
        Action::Slowlog(slowlog) => slowlog.run(&running_cluster()?),
        Action::Trace(trace) => trace.run(&running_cluster()?),
        Action::Member(member) => member.run(&running_cluster()?),
        Action::Transfer(transfer) => transfer.run(&running_cluster()?),
        Action::Site(site) => site.run(&running_cluster()?, &config()?),
        Action::Database(database) => database.run(&running_cluster()?),
        Action::Partition(partition) => {
            ensure!(target.user.is_none(), "this subcommand takes no --user");
            partition.run(&cluster_of_file()?, &config(), target.db)
        }
        Action::Wait => admin::placement::wait::run(&running_cluster()?),
        Action::Config(settings) => settings.run(&running_cluster()?, &config()?),
        Action::Node(node) => node.run(&running_cluster()?),
        Action::Balance(balance) => balance.run(&running_cluster()?),
        Action::Check => inspect::check::run(&running_cluster()?),
        Action::Snapshot(Snapshot::Save { output, node, partial }) => {
            snapshot::save(&running_cluster()?, &output, node, partial)
        }
        Action::Snapshot(Snapshot::Status { input }) => snapshot::status(server, &input, format),
        // A restore makes a new cluster, which must not adopt the id of a running one.
        Action::Snapshot(Snapshot::Restore { input, data_dir, id }) => {
            snapshot::restore(server, &config()?, &input, &data_dir, id, format)
        }
        Action::Backup(backup) => {
            backup.run(server, &cluster_of_file, (&config(), &target), format)
        }
        Action::Restore(restore) => {
            restore.run(server, &cluster_of_file, (config(), &target), format)
        }
        Action::Import(import) => import.run(&running_cluster()?, &target),
        Action::Export(export) => match target.remote()? {
            Some(remote) => export.download(&remote, timeout, format),
            None => export.run(&running_cluster()?, &target),
        },
        Action::Compact(compact) => compact.run(&running_cluster()?),
        Action::LogLevel(log_level) => log_level.run(&running_cluster()?),
        Action::Wal(wal) => wal.run(format),
        Action::Completions { shell } => print_completions(shell),
    }
}

fn load_config(file: &Path) -> anyhow::Result<ConfigFile> {
    ensure!(!file.to_string_lossy().contains("://"), "-f takes a file; a URL belongs after --url");
    ConfigFile::load(file).map_err(|error| match &error {
        ConfigError::Read { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            anyhow::anyhow!("{error}; name the cluster's file with -f")
        }
        _ => error.into(),
    })
}

fn print_completions(shell: clap_complete::Shell) -> anyhow::Result<ExitCode> {
    // `generate` panics if it cannot write, for example to a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "kvctl", &mut script);
    io::stdout().write_all(&script)?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_filter_may_have_the_released_module_name() {
        let filter = log_filter(Some("squall_client::kvctl::backup=info"));
        assert_eq!(LOG_FILTER.rsplit(',').next(), Some(filter.as_str()));
    }
}
