//! The way of the data subcommands to the store: the leader's RPC port, or a Redis connection.
//!
//! The RPC port applies a write exactly once, even across a failover, so it is preferred. It needs
//! the nodes' file, and has no users, selected database, transactions or waits. On a connection, a
//! command is never sent twice.

mod exchange;
mod interrupt;
mod kind;
mod state;
mod target;

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use squall_client::Reply;

use super::output::{OutputFormat, print_reply};
use super::remote::{Connection, Remote};
use super::{Cluster, Command, CommandKind, Server};
pub use exchange::Ending;
use exchange::{Exchange, explain_redirection};
use interrupt::Interrupt;
use kind::Answer;
pub use kind::may_have_password;
use state::State;
use target::Target;
pub use target::TargetOptions;

pub struct Session {
    pub server: &'static dyn Server,
    pub timeout: Duration,
    pub format: OutputFormat,
    target: Target,
    /// Whether the options have chosen a user or a database.
    has_own_login: bool,
    state: State,
    connection: Option<Connection>,
    interrupt: Option<Interrupt>,
}

impl Session {
    pub fn with_cluster(cluster: Cluster, options: &TargetOptions) -> Result<Self> {
        let login = options.login_at(&cluster)?;
        Ok(Self {
            server: cluster.server,
            timeout: cluster.timeout,
            format: cluster.format,
            has_own_login: options.user.is_some()
                || options.password_file.is_some()
                || matches!(options.db, Some(1..)),
            target: Target::Cluster { cluster: Box::new(cluster), next: 0 },
            state: State::new(login),
            connection: None,
            interrupt: None,
        })
    }

    pub fn with_server(
        server: &'static dyn Server,
        remote: Remote,
        timeout: Duration,
        format: OutputFormat,
    ) -> Self {
        Self {
            server,
            timeout,
            format,
            has_own_login: true,
            state: State::new(remote.url.login.clone()),
            target: Target::Server(remote),
            connection: None,
            interrupt: None,
        }
    }

    /// Names the target for the user, after a check that a login succeeds.
    pub fn greeting(&mut self) -> Result<String> {
        if self.has_own_login {
            self.connection = Some(self.take_connection()?);
        }
        Ok(match &self.target {
            Target::Cluster { cluster, .. } => {
                format!("Connected to a cluster of {} nodes.", cluster.config.nodes.len())
            }
            Target::Server(remote) => format!("Connected to {}.", remote.url),
        })
    }

    pub fn database(&self) -> u64 {
        self.state.login.database.unwrap_or_default()
    }

    /// Whether `MULTI` is in effect.
    pub fn is_queueing(&self) -> bool {
        self.state.is_queueing()
    }

    /// Executes a command of the store that does not block. An error reply is `Ok`.
    pub fn execute(&mut self, command: Command) -> Result<Reply> {
        if let Some(cluster) = self.rpc_route() {
            return cluster.execute(command);
        }
        let mut connection = self.take_connection()?;
        let reply = connection.call(&command).map_err(|error| self.failure(&command, error))?;
        self.connection = Some(connection);
        explain_redirection(&reply);
        Ok(reply)
    }

    /// Executes commands that only read, and returns a reply for each.
    pub fn read(&mut self, commands: Vec<Command>) -> Result<Vec<Reply>> {
        if let Some(cluster) = self.rpc_route() {
            return cluster.read(commands);
        }
        let mut connection = self.take_connection()?;
        commands.iter().for_each(|command| connection.push(command));
        connection.flush()?;
        let replies = commands.iter().map(|_| connection.receive());
        let replies = replies.collect::<Result<Vec<_>, _>>()?;
        replies.iter().take(1).for_each(explain_redirection);
        self.connection = Some(connection);
        Ok(replies)
    }

    /// Executes any command, and prints its replies.
    pub fn execute_and_print(&mut self, command: Command) -> Result<Ending> {
        let answer = Answer::to(&command);
        if answer == Answer::Replication {
            bail!("the reply to this command is an RDB file; `kvctl export` saves one");
        }
        let is_of_connection =
            matches!(self.server.find_command(&command), Ok((_, CommandKind::Connection)));
        if let Some(cluster) = self.rpc_route()
            && answer == Answer::Prompt
            && !is_of_connection
        {
            let reply = cluster.execute(command)?;
            print_reply(&reply, self.format);
            return Ok(Ending::of(&reply));
        }
        let mut connection = self.take_connection()?;
        let interrupt = match &mut self.interrupt {
            Some(interrupt) => interrupt,
            empty => empty.insert(Interrupt::install().context("cannot catch Ctrl-C")?),
        };
        let (state, format) = (&mut self.state, self.format);
        let ending = Exchange { connection: &mut connection, state, interrupt, format }
            .run(&command)
            .map_err(|error| self.failure(&command, error))?;
        match ending {
            Ending::Done | Ending::ErrorReply => self.connection = Some(connection),
            // The server would still send replies to this command.
            Ending::Closed | Ending::Interrupted => self.state.note_disconnection(),
        }
        Ok(ending)
    }

    /// Opens a further connection, with another timeout.
    pub fn connect(&mut self, timeout: Duration) -> Result<Connection> {
        self.target.connect(&self.state.login, timeout)
    }

    /// Makes the next connection try another node first.
    pub fn avoid_node(&mut self) {
        self.target.advance();
    }

    /// Returns the cluster if its RPC port gives the same results as the connection.
    fn rpc_route(&self) -> Option<&Cluster> {
        let Target::Cluster { cluster, .. } = &self.target else { return None };
        (!self.has_own_login && self.state.is_initial()).then_some(cluster)
    }

    /// Returns the connection, or a new one if the server has closed it since the last command.
    fn take_connection(&mut self) -> Result<Connection> {
        if let Some(mut connection) = self.connection.take()
            && connection.poll(Duration::ZERO).is_ok()
        {
            return Ok(connection);
        }
        let was_in_transaction = self.state.is_in_transaction();
        self.state.note_disconnection();
        if was_in_transaction {
            bail!("not executed: the connection has ended, and with it the transaction");
        }
        self.connect(self.timeout)
    }

    /// Notes that the connection has failed during a command, and says what that means.
    fn failure(&mut self, command: &[Bytes], error: std::io::Error) -> anyhow::Error {
        let may_write = matches!(self.server.find_command(command), Ok((_, CommandKind::Write)));
        let is_exec = kind::begins_with(command, &["exec"]);
        let consequence = if self.state.is_queueing() && !is_exec {
            "; the transaction is discarded"
        } else if may_write || is_exec {
            "; the command may have been executed"
        } else {
            ""
        };
        self.state.note_disconnection();
        self.target.advance();
        anyhow!("{error}{consequence}")
    }
}
