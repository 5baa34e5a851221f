//! Brings back the function libraries, which belong to no database.

use anyhow::{Context, Result, bail};
use squall_client::Reply;
use squall_rdb::Payload;

use super::plan::Selection;
use super::tally::{Outcome, Tally};
use super::{IfPresent, Job};

pub struct Library {
    name: String,
    source: Vec<u8>,
    /// Whether the cluster had one of this name at the time of the plan.
    exists: bool,
}

/// Returns the libraries of the backup, if the selection includes them.
pub fn plan(job: &Job, selection: &Selection) -> Result<Vec<Library>> {
    if !selection.is_everything() {
        return Ok(Vec::new());
    }
    let [Reply::Bulk(dump)] = &job.sink.target.execute(&[command!["FUNCTION", "DUMP"]])?[..] else {
        bail!("the cluster's reply to FUNCTION DUMP has an unknown form");
    };
    let present = parse(dump)?;
    let mut libraries = parse(&job.backup.function_dump())?;
    for library in &mut libraries {
        library.exists = present.iter().any(|other| other.name == library.name);
    }
    Ok(libraries)
}

fn parse(dump: &[u8]) -> Result<Vec<Library>> {
    let library = |source: Vec<u8>| {
        let name = name_in(&source).context("a function library has no name")?;
        Ok(Library { name, source, exists: false })
    };
    Payload::new(dump, u64::MAX)?.functions()?.into_iter().map(library).collect()
}

/// Reads the name from a first line such as `#!lua name=carts`.
fn name_in(source: &[u8]) -> Option<String> {
    let words = squall_resp::split_inline(source.split(|byte| *byte == b'\n').next()?)?;
    words.iter().find_map(|word| {
        let (key, name) = str::from_utf8(word).ok()?.split_once('=')?;
        key.eq_ignore_ascii_case("name").then(|| name.to_owned())
    })
}

fn outcome(job: &Job, library: &Library) -> Outcome {
    match job.if_present {
        IfPresent::Keep if library.exists => Outcome::Kept,
        IfPresent::Replace if library.exists => Outcome::Replaced,
        _ => Outcome::Added,
    }
}

/// Counts what [`load`] would do.
pub fn predict(job: &Job, libraries: &[Library], tally: &mut Tally) {
    libraries.iter().for_each(|library| tally.count_library(&library.name, outcome(job, library)));
}

pub fn load(job: &Job, libraries: &[Library], tally: &mut Tally) -> Result<()> {
    for library @ Library { name, source, .. } in libraries {
        job.sink.progress.check_interrupted()?;
        let mut outcome = outcome(job, library);
        let command = match outcome {
            Outcome::Added => Some(command!["FUNCTION", "LOAD", source]),
            Outcome::Replaced => Some(command!["FUNCTION", "LOAD", "REPLACE", source]),
            Outcome::Kept | Outcome::Expired => None,
        };
        if let Some(command) = command
            && let [Reply::Error(text)] = &job.sink.target.execute_in(0, vec![command])?[..]
        {
            // A newer library has its name, or that of one of its functions.
            if !text.ends_with("already exists") {
                bail!("the cluster refuses library {name}: {text}");
            }
            job.sink.progress.warn(format_args!("library {name} is not loaded: {text}"));
            outcome = Outcome::Kept;
        }
        tally.count_library(name, outcome);
    }
    Ok(())
}
