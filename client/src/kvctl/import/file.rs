//! Imports an RDB file, an append-only file or an `appendonlydir`.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::input::{Input, expect_end, is_at_command};
use super::load::{Loader, Skipped};
use super::manifest::{Manifest, is_named_as_part};
use super::rehearsal::Rehearsal;
use super::target::Target;
use super::{Cluster, Unusable, append_only};

const ONLY_A_PART: &str = "it is one file of an appendonlydir, and lacks the writes in the others; \
    import the directory, with its manifest";

pub fn run(
    path: &Path,
    cluster: &Cluster,
    loader: &Loader,
    mut target: Target,
    flushes: bool,
) -> Result<()> {
    let (started, name) = (Instant::now(), path.display());
    if !path.is_dir() {
        Input::open(path)?;
    }
    let verifier = Verifier { cluster, loader, rehearsal: Rehearsal::new(cluster, &target)? };
    let (input, skipped) = verifier.verify(path).context(name.to_string()).context(Unusable)?;
    target.begin(flushes)?;
    let mut totals = loader
        .import(&input, &mut target)
        .context("the import is incomplete; repeat it with --flush or --merge")?;
    totals.skipped.extend(skipped);
    loader.report(totals, started);
    Ok(())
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
            if self.verify_as_rdb(&input)? {
                return Ok((input, Skipped::new()));
            }
            vec![input]
        };
        let (input, skipped) = append_only::convert(&parts, self.loader, self.cluster.server)?;
        self.verify_as_rdb(&input)?;
        Ok((input, skipped))
    }

    /// Returns false for an append-only file: it has commands, possibly after RDB data.
    fn verify_as_rdb(&self, input: &Input) -> Result<bool> {
        let (content, size) = &mut input.read()?;
        if is_at_command(content)? {
            return Ok(false);
        }
        let (totals, bytes) = self.rehearsal.run(self.loader, content, *size)?;
        if is_at_command(content)? {
            return Ok(false);
        }
        expect_end(content)?;
        ensure!(!totals.is_base, ONLY_A_PART);
        self.rehearsal.memory.check(bytes).map(|()| true)
    }
}
