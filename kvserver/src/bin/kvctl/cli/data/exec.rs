//! `kvctl exec`: executes any Redis command, and prints its reply.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use anyhow::bail;

use super::value::read_stdin;
use crate::cli::session::{Ending, Session};
use crate::cli::{Command, FAILED};

const HELP: &str = "\
A blocking command waits beyond --timeout. SUBSCRIBE and MONITOR print until Ctrl-C. A command about
one node, such as INFO, goes to the first reachable node in the configuration file; use --url to
choose the node.

Examples:
  kvctl exec INCR counter
  kvctl exec -x HSET user:1 photo < photo.jpg
  kvctl --url redis://10.0.0.2:6379 exec INFO memory
  kvctl --json exec SUBSCRIBE news";

#[derive(clap::Args)]
#[command(after_help = HELP)]
pub struct Exec {
    /// Read the last argument from standard input, byte for byte.
    #[arg(short = 'x', long)]
    stdin: bool,
    /// The command and its arguments.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<OsString>,
}

impl Exec {
    pub fn run(self, session: &mut Session) -> anyhow::Result<ExitCode> {
        let mut command: Command =
            self.command.into_iter().map(|word| word.into_vec().into()).collect();
        if self.stdin {
            command.push(read_stdin()?);
        }
        match session.execute_and_print(command)? {
            Ending::Done | Ending::Closed => Ok(ExitCode::SUCCESS),
            Ending::ErrorReply => Ok(ExitCode::from(FAILED)),
            Ending::Interrupted => bail!("interrupted"),
        }
    }
}
