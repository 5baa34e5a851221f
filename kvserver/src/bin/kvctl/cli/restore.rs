//! `kvctl restore`: from an archive or a backup file, to a cluster, a directory or a file.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::ArgGroup;

use super::admin::snapshot;
use super::admin::staging::StagingDir;
use super::backup::{self, ConfigResult, Location, Moment, bring_back};
use super::output::{OutputFormat, Progress};
use super::session::TargetOptions;
use super::{Cluster, Server};

const HELP: &str = "\
The source is a FILE from `kvctl snapshot save`, or else the archive of `kvctl backup`: its latest
state, or that of --at or --before. kvctl needs memory for the keys, and for an archive also space
for the data in TMPDIR. To take back one wrong command, prefer `kvctl backup undo`.

--into-cluster copies keys into the running cluster, which keeps serving. A key that exists keeps
its value, unless you add --replace. --db and --match select keys. It is safe to repeat it.

--data-dir creates the data of a new cluster, which the configuration file describes. Its cluster_id
must differ from the old one, and its nodes must be stopped. On several hosts, restore the same FILE
on each, with --id. Then start the nodes.

--out writes the archive's state to a FILE; with partitions, that is a directory.

Examples:
  kvctl restore --at '10 min ago' --into-cluster --match 'cart:*' --dry-run
  kvctl restore monday.snap --into-cluster --db 2 --replace
  kvctl -f new.conf restore --from s3://bucket/shop --data-dir squall-new
  kvctl restore --before 4711 --out before.snap

Exit codes: 0 done; 1 nothing was written, because no key matches, the keys exceed the memory limit
or the source is damaged; 2 failed or interrupted.";

#[derive(clap::Args)]
#[command(after_help = format!("{HELP}\n\n{}", backup::TIME_HELP))]
#[command(group = ArgGroup::new("destination").required(true))]
pub struct Restore {
    /// A backup file or directory; by default the source is the archive.
    #[arg(value_name = "FILE", conflicts_with = "from")]
    input: Option<PathBuf>,
    /// Copy keys into the running cluster.
    #[arg(long, group = "destination")]
    into_cluster: bool,
    /// Create the data directories of a new cluster here, one for each node.
    #[arg(long, value_name = "DIR", group = "destination", conflicts_with = "Options")]
    data_dir: Option<PathBuf>,
    /// With --data-dir, create only this node's directory.
    #[arg(long, value_name = "ID", requires = "data_dir")]
    id: Option<u64>,
    /// Write a backup file. An existing one is replaced only once the new one is complete.
    #[arg(long, value_name = "FILE", group = "destination", conflicts_with = "Options")]
    out: Option<PathBuf>,
    #[command(flatten)]
    moment: Moment,
    #[command(flatten, next_help_heading = "With --into-cluster")]
    keys: bring_back::Options,
    #[command(flatten)]
    location: Location,
}

impl Restore {
    pub fn run(
        mut self,
        server: &dyn Server,
        cluster: &dyn Fn() -> Result<Cluster>,
        (file, target): (ConfigResult, &TargetOptions),
        format: OutputFormat,
    ) -> Result<ExitCode> {
        ensure!(self.into_cluster || target.db.is_none(), "--db needs --into-cluster");
        if let Some(url) = self.input.take_if(|input| input.to_string_lossy().contains("://")) {
            self.location.from = Some(url.to_string_lossy().into());
        }
        ensure!(
            self.input.is_none() || (self.moment.is_latest() && self.out.is_none()),
            "a FILE has one state; --at, --before, --uneven and --out need an archive"
        );
        if let Some(out) = &self.out {
            return backup::restore_to(server, &self.moment, &self.location, &file, out, format);
        }
        // First, because the replay may take long.
        let cluster = self.into_cluster.then(cluster).transpose()?;
        let file = match &self.data_dir {
            Some(dir) => {
                let file = file?;
                server.check_destination(&snapshot::nodes_to_restore(&file, self.id)?, dir)?;
                Ok(file)
            }
            None => file,
        };
        let staging = self.input.is_none().then(StagingDir::temporary).transpose()?;
        let mut input = self.input.unwrap_or_default();
        if let Some(staging) = &staging {
            let written =
                self.moment.write(server, &self.location, &file, staging.dir(), format)?;
            Progress::new(format).warn(format_args!("the archive has {}", written.text));
            input = written.backup;
        }
        match (cluster, self.data_dir) {
            (Some(cluster), _) => self.keys.run(&cluster, &input, target),
            (None, dir) => {
                snapshot::restore(server, &file?, &input, &dir.unwrap_or_default(), self.id, format)
            }
        }
    }
}
