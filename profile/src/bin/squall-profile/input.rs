//! Reads a profile from a file, whose content shows its format.

use crate::Profile;
use anyhow::{Context, Result, ensure};
use squall_profile::flame::{self, Subject};
use squall_profile::perf::{self, FiberNames};
use squall_profile::stacks::{Expand, Stacks};
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

/// The first bytes of perf.data.
const PERF_MAGIC: &[u8] = b"PERFILE2";

/// Reads standard input if `path` is `-`.
pub fn read(path: &Path, expand: Expand) -> Result<Profile> {
    let file = (path != Path::new("-")).then_some(path);
    let title = file.map_or("standard input".into(), |path| path.display().to_string());
    let (stacks, subject) = parse(file, expand).with_context(|| format!("cannot read {title}"))?;
    Ok(Profile { stacks, subject, title, sampler: None })
}

fn parse(file: Option<&Path>, expand: Expand) -> Result<(Stacks, Subject)> {
    let mut reader: Box<dyn Read> = match file {
        Some(path) => Box::new(File::open(path)?),
        None => {
            ensure!(!io::stdin().is_terminal(), "name a file, or pipe `perf script` into it");
            Box::new(io::stdin())
        }
    };
    let mut bytes = Vec::new();
    reader.by_ref().take(PERF_MAGIC.len() as u64).read_to_end(&mut bytes)?;
    let names = FiberNames::default();
    let stacks = if bytes == PERF_MAGIC {
        perf::read(file.context("pass the path of perf.data, not its content")?, &names, expand)?
    } else {
        reader.read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        ensure!(!text.contains('\0'), "it is neither perf.data nor text; save text as UTF-8");
        if !perf::is_script(&text) {
            return Ok((Stacks::parse(&text, expand)?, Subject::Unknown));
        }
        perf::parse(&text, &names, expand)?
    };
    ensure!(stacks.count() > 0, flame::Error::Empty);
    Ok((stacks, Subject::OnCpuSamples))
}
