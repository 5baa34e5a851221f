//! `kvctl backup forget`: makes the nodes forget archives that no process writes any more.

use std::collections::BTreeSet;
use std::process::ExitCode;

use serde_json::json;
use squall_archive::bucket;

use crate::cli::output::{OutputFormat, say, warn_about_node};
use crate::cli::{Cluster, FAILED, NOT_DONE};

#[derive(clap::Args)]
#[command(after_help = "Stop `kvctl backup run` first, or its next report to the nodes registers \
    the archive again. Nothing is deleted from the archive.\n\n\
    Exit codes: 0 done; 1 no node knows the URL; 2 a member did not respond, so repeat it later.")]
pub struct Forget {
    /// The archive, as `kvctl status` shows it. By default, all archives.
    #[arg(value_name = "URL")]
    location: Option<String>,
}

impl Forget {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut forgotten = BTreeSet::new();
        let mut failed_nodes = Vec::new();
        // The nodes know the form that `backup run` has reported. Opening sends no request.
        let normalized = |url: &String| bucket::open(url, None).map(|bucket| bucket.to_string());
        let location = self.location.as_ref().map(|url| normalized(url).unwrap_or(url.clone()));
        for (id, response) in cluster.admin().forget_archives(location)? {
            match response {
                Ok(locations) => forgotten.extend(locations),
                Err(error) => {
                    warn_about_node(id, &error);
                    failed_nodes.push(id);
                }
            }
        }
        match cluster.format {
            OutputFormat::Text => forgotten.iter().for_each(|location| say!("forgot {location}")),
            OutputFormat::Json => {
                say!("{:#}", json!({ "forgotten": forgotten, "failed_nodes": failed_nodes }));
            }
        }
        if !failed_nodes.is_empty() {
            eprintln!(
                "kvctl: those nodes still warn about the archive; repeat this when they respond"
            );
            return Ok(ExitCode::from(FAILED));
        }
        if forgotten.is_empty() {
            // The URL is not repeated, because a mistaken one may contain a key.
            eprintln!(
                "kvctl: the nodes know no such archive; `kvctl status` lists those they know"
            );
            if self.location.is_some() {
                return Ok(ExitCode::from(NOT_DONE));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}
