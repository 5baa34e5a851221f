//! The interactive prompt. Each command runs exactly once.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use bytes::Bytes;
use rustyline::error::ReadlineError;

use super::output::{print_reply, say};
use super::{Cluster, FAILED, keys};

const HELP: &str = "\
Type a Redis command: SET greeting 'hello world', GET greeting, RANGE - + LIMIT 10, EXGET greeting.
COMMANDS lists all commands; EXIT or Ctrl-D quits.
To run several atomically: TRANSACTION 0 3 SET a 1 2 INCR b";

#[derive(PartialEq)]
enum Outcome {
    Done,
    Failed,
    Exit,
}

pub fn run(cluster: &Cluster) -> anyhow::Result<ExitCode> {
    if !std::io::stdin().is_terminal() {
        return run_script(cluster);
    }
    say!("Connected to a cluster of {} nodes. Type HELP for examples.", cluster.config.nodes.len());
    let mut editor = rustyline::DefaultEditor::new()?;
    let history = history_file();
    if let Some(file) = &history {
        // The file is missing on first use.
        let _ = editor.load_history(file);
    }
    loop {
        match editor.readline("squall> ") {
            Ok(line) if line.trim().is_empty() => {}
            Ok(line) => {
                editor.add_history_entry(&line)?;
                if execute(cluster, &line) == Outcome::Exit {
                    break;
                }
            }
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(file) = &history
        && let Err(error) = editor.save_history(file)
    {
        eprintln!("kvctl: the history is not kept in {}: {error}", file.display());
    }
    Ok(ExitCode::SUCCESS)
}

/// Executes standard input line by line, up to the first error.
fn run_script(cluster: &Cluster) -> anyhow::Result<ExitCode> {
    for line in std::io::stdin().lines() {
        match execute(cluster, &line?) {
            Outcome::Done => {}
            Outcome::Failed => return Ok(ExitCode::from(FAILED)),
            Outcome::Exit => break,
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Executes the commands of `input`, which has several lines after a paste, up to the first error.
fn execute(cluster: &Cluster, input: &str) -> Outcome {
    let Some(commands) = split(cluster, input) else {
        eprintln!("kvctl: a quotation mark is missing in: {input}");
        return Outcome::Failed;
    };
    let mut commands = commands.into_iter();
    let mut outcomes = commands.by_ref().map(|words| execute_one(cluster, words));
    let outcome = outcomes.find(|outcome| *outcome != Outcome::Done).unwrap_or(Outcome::Done);
    if outcome == Outcome::Failed && commands.len() > 0 {
        eprintln!("kvctl: commands after it that were not run: {}", commands.len());
    }
    outcome
}

/// Ends a command at each line end outside quotation marks. `None` if one of those is missing.
fn split(cluster: &Cluster, input: &str) -> Option<Vec<Vec<Bytes>>> {
    let (mut commands, mut open) = (Vec::new(), String::new());
    for line in input.split_inclusive(['\n', '\r']) {
        open += line;
        if let Some(words) = cluster.server.split_inline(open.as_bytes()) {
            commands.extend((!words.is_empty()).then_some(words));
            open.clear();
        }
    }
    open.is_empty().then_some(commands)
}

fn execute_one(cluster: &Cluster, words: Vec<Bytes>) -> Outcome {
    let is =
        |name: &str| matches!(&words[..], [word] if word.eq_ignore_ascii_case(name.as_bytes()));
    if is("exit") || is("quit") {
        return Outcome::Exit;
    } else if is("help") {
        say!("{HELP}");
    } else if is("commands") {
        say!("{}", cluster.server.command_names().join(" ").to_uppercase());
    } else {
        let reply = keys::execute(cluster, words);
        match &reply {
            Ok(reply) => print_reply(reply, cluster.json),
            Err(error) => eprintln!("kvctl: {}", crate::explain(error.as_ref())),
        }
        if !reply.is_ok_and(|reply| !reply.is_error()) {
            return Outcome::Failed;
        }
    }
    Outcome::Done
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
