//! Imports an RDB file, an append-only file or an `appendonlydir`.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::input::Input;
use super::load::{Loader, Skipped};
use super::manifest::{Manifest, is_named_as_part};
use super::rehearsal::Rehearsal;
use super::target::{ExistingKeys, Target};
use super::{Cluster, Unusable, append_only};

const ONLY_A_PART: &str = "it is one file of an appendonlydir, and lacks the writes in the others; \
    import the directory, with its manifest";

pub fn run(
    path: &Path,
    cluster: &Cluster,
    loader: &Loader,
    mut target: Target,
    existing: ExistingKeys,
) -> Result<()> {
    let started = Instant::now();
    let (input, skipped) = verify(path, cluster, loader, &target)?;
    target.begin(existing)?;
    let mut totals = loader
        .import(&input, &mut target)
        .context("the import is incomplete; repeat it with --flush or --merge")?;
    totals.skipped.extend(skipped);
    loader.report(totals, started);
    Ok(())
}

/// Makes the checks of [`run`], and changes nothing.
pub fn dry_run(path: &Path, cluster: &Cluster, loader: &Loader, target: &Target) -> Result<()> {
    verify(path, cluster, loader, target)?;
    loader.progress.report(
        json!({ "event": "done", "dry_run": true }),
        format_args!("nothing was written; the cluster would accept {}", path.display()),
    );
    Ok(())
}

fn verify(
    path: &Path,
    cluster: &Cluster,
    loader: &Loader,
    target: &Target,
) -> Result<(Input, Skipped)> {
    if !path.is_dir() {
        // A file that cannot be opened is a failure, not unusable data.
        Input::open(path)?;
    }
    let verifier = Verifier { cluster, loader, rehearsal: Rehearsal::new(cluster, target)? };
    verifier.verify(path).context(path.display().to_string()).context(Unusable)
}

#[derive(PartialEq)]
enum FileKind {
    Rdb,
    /// It has commands, possibly after RDB data.
    AppendOnly,
}

struct Verifier<'a> {
    cluster: &'a Cluster,
    loader: &'a Loader<'a>,
    rehearsal: Rehearsal<'a>,
}

impl Verifier<'_> {
    /// Returns RDB data that the cluster accepts, and what a conversion has omitted.
    fn verify(&self, path: &Path) -> Result<(Input, Skipped)> {
        let parts = if let Some(manifest) = Manifest::find(path, self.cluster.server)? {
            if manifest.path != path && !path.is_dir() {
                let name = manifest.path.display();
                self.loader.progress.warn(format_args!("importing all files that {name} lists"));
            }
            manifest.open_parts()?
        } else {
            ensure!(!is_named_as_part(path), ONLY_A_PART);
            let input = Input::open(path)?;
            if self.verify_if_rdb(&input)? == FileKind::Rdb {
                return Ok((input, Skipped::new()));
            }
            vec![input]
        };
        let (input, skipped) = append_only::convert(&parts, self.loader, self.cluster.server)?;
        self.verify_if_rdb(&input)?;
        Ok((input, skipped))
    }

    /// Fails for an RDB file that the cluster would not accept.
    fn verify_if_rdb(&self, input: &Input) -> Result<FileKind> {
        let mut content = input.read()?;
        if content.is_at_command()? {
            return Ok(FileKind::AppendOnly);
        }
        let rehearsed = self.rehearsal.run(self.loader, &mut content)?;
        if content.is_at_command()? {
            return Ok(FileKind::AppendOnly);
        }
        content.expect_end()?;
        ensure!(!rehearsed.totals.is_base, ONLY_A_PART);
        self.rehearsal.memory.check_fits(rehearsed.store_bytes)?;
        Ok(FileKind::Rdb)
    }
}
