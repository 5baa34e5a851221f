//! `kvctl exec`: executes any Redis command, and prints its reply.

use std::process::ExitCode;

use bytes::Bytes;

use crate::kvctl::output::print_reply;
use crate::kvctl::{Cluster, FAILED};

#[derive(clap::Args)]
pub struct Exec {
    /// The command and its arguments.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

impl Exec {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let reply = cluster.execute(self.command.into_iter().map(Bytes::from).collect())?;
        print_reply(&reply, cluster.format);
        Ok(if reply.is_error() { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
    }
}
