//! `kvctl shell`: executes commands from a prompt or a pipe.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use rustyline::error::ReadlineError;

use crate::cli::output::say;
use crate::cli::session::{Ending, Session, may_have_password};
use crate::cli::{Command, FAILED, Server};

const HELP: &str = "\
Type a Redis command: SET greeting 'hello world', GET greeting, RANGE - + LIMIT 10, EXGET greeting.
COMMANDS lists all commands; EXIT or Ctrl-D quits.
MULTI and EXEC run several atomically. Ctrl-C ends SUBSCRIBE, MONITOR and blocking commands.";

/// The result of a command, which decides whether the next one runs.
#[derive(PartialEq)]
enum Outcome {
    Done,
    Failed,
    Exit,
}

pub fn run(session: &mut Session) -> anyhow::Result<ExitCode> {
    if std::io::stdin().is_terminal() { run_prompt(session) } else { run_script(session) }
}

fn run_prompt(session: &mut Session) -> anyhow::Result<ExitCode> {
    say!("{} Type HELP for examples.", session.greeting()?);
    let mut editor = rustyline::DefaultEditor::new()?;
    let history = history_file();
    if let Some(file) = &history {
        // The file is missing on first use.
        let _ = editor.load_history(file);
    }
    loop {
        match editor.readline(&prompt(session)) {
            Ok(line) if line.trim().is_empty() => {}
            Ok(line) => {
                if !may_have_password(&line) {
                    editor.add_history_entry(&line)?;
                }
                if execute(session, &line) == Outcome::Exit {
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

/// Shows the database and an open transaction, as redis-cli does.
fn prompt(session: &Session) -> String {
    let transaction = if session.is_queueing() { "(TX)" } else { "" };
    match session.database() {
        0 => format!("squall{transaction}> "),
        index => format!("squall[{index}]{transaction}> "),
    }
}

/// Executes standard input line by line, up to the first error.
fn run_script(session: &mut Session) -> anyhow::Result<ExitCode> {
    for line in std::io::stdin().lines() {
        match execute(session, &line?) {
            Outcome::Done => {}
            Outcome::Failed => return Ok(ExitCode::from(FAILED)),
            Outcome::Exit => break,
        }
    }
    anyhow::ensure!(
        !session.is_queueing(),
        "the input ends before EXEC; the transaction is discarded"
    );
    Ok(ExitCode::SUCCESS)
}

/// Executes the commands of `input`, which has several lines after a paste, up to the first error.
fn execute(session: &mut Session, input: &str) -> Outcome {
    let Some(commands) = split_commands(session.server, input) else {
        let shown = if may_have_password(input) { "a command with a password" } else { input };
        eprintln!("kvctl: a quotation mark is missing in: {shown}");
        return Outcome::Failed;
    };
    let mut commands = commands.into_iter();
    while let Some(command) = commands.next() {
        let outcome = execute_one(session, command);
        if outcome == Outcome::Failed && commands.len() > 0 {
            eprintln!("kvctl: commands after it that were not run: {}", commands.len());
        }
        if outcome != Outcome::Done {
            return outcome;
        }
    }
    Outcome::Done
}

/// Ends a command at each line end outside quotation marks. `None` if one of those is missing.
fn split_commands(server: &dyn Server, input: &str) -> Option<Vec<Command>> {
    let mut commands = Vec::new();
    // The lines of a command whose quotation is still open.
    let mut unfinished = String::new();
    for line in input.split_inclusive(['\n', '\r']) {
        unfinished += line;
        let Some(words) = server.split_inline(unfinished.as_bytes()) else { continue };
        if !words.is_empty() {
            commands.push(words);
        }
        unfinished.clear();
    }
    unfinished.is_empty().then_some(commands)
}

/// Executes one of the shell's own commands, which have no arguments, or a Redis command.
fn execute_one(session: &mut Session, command: Command) -> Outcome {
    let [word] = &command[..] else { return execute_in_session(session, command) };
    match &word.to_ascii_lowercase()[..] {
        b"exit" | b"quit" => return Outcome::Exit,
        b"help" => say!("{HELP}"),
        b"commands" => say!("{}", session.server.command_names().join(" ").to_uppercase()),
        _ => return execute_in_session(session, command),
    }
    Outcome::Done
}

fn execute_in_session(session: &mut Session, command: Command) -> Outcome {
    match session.execute_and_print(command) {
        Ok(Ending::Done | Ending::Closed) => Outcome::Done,
        Ok(Ending::ErrorReply) => Outcome::Failed,
        Ok(Ending::Interrupted) => {
            eprintln!("kvctl: interrupted");
            Outcome::Failed
        }
        Err(error) => {
            eprintln!("kvctl: {}", squall_client::explain(error.as_ref()));
            Outcome::Failed
        }
    }
}

/// Follows the XDG base directory specification.
fn history_file() -> Option<PathBuf> {
    let state = match std::env::var_os("XDG_STATE_HOME") {
        Some(state) => PathBuf::from(state),
        None => PathBuf::from(std::env::var_os("HOME")?).join(".local/state"),
    };
    let folder = state.join("squall");
    std::fs::create_dir_all(&folder).ok()?;
    Some(folder.join("kvctl-history"))
}
