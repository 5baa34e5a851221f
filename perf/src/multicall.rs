//! Lets one executable be several programs.

use std::ffi::OsStr;
use std::path::PathBuf;

/// Parses the command line of a multi-call executable: if `argv[0]` names a subcommand, that
/// subcommand runs. A subcommand as the first argument comes before that, so that a program can
/// start the others through its own executable. Exits on wrong usage.
pub fn parse_multicall<P: clap::Parser>() -> P {
    let command = P::command();
    let is_subcommand = |name: &OsStr| command.find_subcommand(name).is_some();
    let mut arguments = std::env::args_os();
    let path = PathBuf::from(arguments.next().unwrap_or_default());
    let is_link = path.file_stem().is_some_and(is_subcommand)
        && !arguments.next().is_some_and(|first| is_subcommand(&first));
    // `--version` prints the name of the package.
    let package = command.get_name().to_owned();
    let command = command.multicall(is_link).mut_subcommands(|sub| sub.display_name(&package));
    P::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit())
}
