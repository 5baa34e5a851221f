//! The interactive prompt. Each command runs exactly once.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use rustyline::error::ReadlineError;

use super::output::{print_reply, say};
use super::{Cluster, FAILED, keys};

const HELP: &str = "\
Type a Redis command: SET greeting 'hello world', GET greeting, RANGE - + LIMIT 10, EXGET greeting.
COMMANDS lists all commands; EXIT or Ctrl-D quits.
To run several atomically: TRANSACTION 0 3 SET a 1 2 INCR b";

pub fn run(cluster: &Cluster) -> anyhow::Result<ExitCode> {
    if !std::io::stdin().is_terminal() {
        return run_script(cluster);
    }
    say!("Connected to a cluster of {} nodes. Type HELP for examples.", cluster.config.nodes.len());
    let mut editor = rustyline::DefaultEditor::new()?;
    let change_feed = history_file();
    if let Some(file) = &change_feed {
        // The file is missing on first use.
        let _ = editor.load_history(file);
    }
    loop {
        match editor.readline("squall> ") {
            Ok(line) if line.trim().is_empty() => {}
            Ok(line) => {
                editor.add_history_entry(&line)?;
                match line.trim().to_ascii_lowercase().as_str() {
                    "exit" | "quit" => break,
                    "help" => say!("{HELP}"),
                    "commands" => {
                        say!("{}", cluster.server.command_names().join(" ").to_uppercase())
                    }
                    _ => {
                        execute(cluster, &line);
                    }
                }
            }
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(file) = &change_feed
        && let Err(error) = editor.save_history(file)
    {
        eprintln!("kvctl: the history is not kept in {}: {error}", file.display());
    }
    Ok(ExitCode::SUCCESS)
}

/// Executes standard input line by line, up to the first error.
fn run_script(cluster: &Cluster) -> anyhow::Result<ExitCode> {
    for line in std::io::stdin().lines() {
        let line = line?;
        if !line.trim().is_empty() && !execute(cluster, &line) {
            return Ok(ExitCode::from(FAILED));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether the command succeeded.
fn execute(cluster: &Cluster, line: &str) -> bool {
    let Some(words) = cluster.server.split_inline(line.as_bytes()) else {
        eprintln!("kvctl: a quotation mark is missing in: {line}");
        return false;
    };
    match keys::execute(cluster, words) {
        Ok(reply) => {
            print_reply(&reply, cluster.json);
            !reply.is_error()
        }
        Err(error) => {
            eprintln!("kvctl: {}", crate::explain(error.as_ref()));
            false
        }
    }
}

/// Follows the XDG base directory specification.
fn history_file() -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".local/state")))?;
    let folder = state.join("squall");
    std::fs::create_dir_all(&folder).ok()?;
    Some(folder.join("kvctl-history"))
}
