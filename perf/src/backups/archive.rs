//! A running `kvctl backup run`. The names of its objects show how far it is.

use super::{TIED, WAIT};
use crate::cluster::Cluster;
use crate::process::{Running, memory_bytes_of};
use anyhow::{Context, Result};
use std::fs;
use std::path::PathBuf;

/// The entry before a log object, and its last one.
type LogRange = (u64, u64);

pub struct Archive {
    pub url: String,
    pub running: Running,
    /// It is in the cluster's folder, so drop the archive first.
    folder: PathBuf,
}

impl Archive {
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let folder = std::path::absolute(cluster.store.file("archive"))?;
        fs::create_dir(&folder)?;
        let url = format!("file://{}", folder.display());
        let launcher = TIED.map(Into::into);
        let words = ["backup", "run", "--log-every=1s", "--to", &url];
        Ok(Self { running: cluster.start_kvctl(&launcher, &words)?, url, folder })
    }

    /// Returns the complete objects in `snapshots` or `log`, oldest first.
    fn objects(&self, kind: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.folder.join(kind)).into_iter().flatten().flatten();
        let is_object = |entry: &fs::DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            name.starts_with(|first: char| first.is_ascii_hexdigit()) && name.contains('-')
        };
        let mut paths = Vec::from_iter(entries.filter(is_object).map(|entry| entry.path()));
        paths.sort();
        paths
    }

    fn log_ranges(&self) -> Vec<LogRange> {
        let objects = self.objects("log");
        objects.iter().filter_map(|path| log_range(path.file_name()?.to_str()?)).collect()
    }

    /// Counts the places at which the log lacks entries.
    pub fn gaps(&self) -> usize {
        gaps(&self.log_ranges())
    }

    pub fn peak_bytes(&self) -> Result<u64> {
        memory_bytes_of(self.running.child.id(), "VmHWM")
    }

    pub fn wait_until_following(&mut self) -> Result<()> {
        self.wait_for("the archive's first log object", |it| !it.log_ranges().is_empty())
    }

    /// Waits until the archive has a snapshot, and the log up to `index`.
    pub fn wait_for_index(&mut self, index: u64) -> Result<()> {
        self.wait_for("the archive's snapshot", |it| !it.objects("snapshots").is_empty())?;
        self.wait_for("the archive's log", |it| {
            it.log_ranges().iter().any(|range| range.1 >= index)
        })
    }

    fn wait_for(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        WAIT.until(what, || self.running.check_running("kvctl").map(|()| is_done(self))).map(drop)
    }

    /// Ends the process, and deletes all snapshots but the first, so that a restore replays the
    /// whole log. Returns the archive's URL.
    pub fn keep_first_snapshot(mut self) -> Result<String> {
        self.running.child.kill()?;
        self.running.child.wait()?;
        let snapshots = self.objects("snapshots");
        let (_, later) = snapshots.split_first().context("the archive has no snapshot")?;
        later.iter().try_for_each(fs::remove_file)?;
        Ok(self.url)
    }
}

fn log_range(name: &str) -> Option<LogRange> {
    let mut numbers = name.split('-').skip(1).map(|field| field.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

fn gaps(ranges: &[LogRange]) -> usize {
    ranges.windows(2).filter(|pair| pair[1].0 > pair[0].1).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_entries_are_a_gap() {
        let names = ["a1-000-010-x", "a1-010-020-x", "a1-015-030-x", "a1-031-040-x"];
        let ranges = names.map(|name| log_range(name).unwrap());
        assert_eq!(ranges[3], (31, 40));
        assert_eq!([gaps(&ranges[..3]), gaps(&ranges)], [0, 1]);
    }
}
