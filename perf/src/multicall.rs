//! Lets one executable be several programs.

use std::path::PathBuf;

/// Parses the command line of a multi-call executable: if `argv[0]` names a subcommand, that
/// subcommand runs. Exits on wrong usage.
pub fn parse_multicall<P: clap::Parser>() -> P {
    let command = P::command();
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let is_link = path.file_stem().is_some_and(|name| command.find_subcommand(name).is_some());
    // `--version` prints the name of the package.
    let package = command.get_name().to_owned();
    let command = command.multicall(is_link).mut_subcommands(|sub| sub.display_name(&package));
    P::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit())
}
