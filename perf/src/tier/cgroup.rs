//! A new memory cgroup, of version 1 or 2, without swap. It must not change an existing cgroup.

use anyhow::{Context, Result, ensure};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// Dropping it removes the cgroup, so drop its processes first.
pub struct Cgroup {
    path: PathBuf,
    version: Version,
    /// The kernel's own peak includes the page cache, which always grows to the limit.
    anonymous_bytes_peak: Arc<AtomicU64>,
}

/// Returns the folder of a process's memory cgroup, from its files `cgroup` and `mountinfo`.
fn own_folder(cgroups: &str, mounts: &str) -> Option<PathBuf> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let lines = || cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (version, path) = match lines().find(|(controllers, _)| has_memory(controllers)) {
        Some((_, path)) => (Version::One, path),
        None => (Version::Two, lines().find(|(controllers, _)| controllers.is_empty())?.1),
    };
    mounts.lines().find_map(|line| {
        let (mount, system) = line.split_once(" - ")?;
        let (mut mount, mut system) = (mount.split(' '), system.split(' '));
        let (root, point) = (mount.nth(3)?, mount.next()?);
        let fits = match (version, system.next()?) {
            (Version::One, "cgroup") => has_memory(system.nth(1)?),
            (version, kind) => version == Version::Two && kind == "cgroup2",
        };
        fits.then_some(Path::new(point).join(Path::new(path).strip_prefix(root).ok()?))
    })
}

/// Reads a line `NAME NUMBER` of a file.
fn field(file: &Path, name: &str) -> Result<u64> {
    let text = fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("{} lacks {name}", file.display()))?.parse()?)
}

impl Cgroup {
    /// Creates a child of `parent`, or else of this process's cgroup.
    pub fn new(parent: Option<&Path>, limit_bytes: u64) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let read = |name| fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        let parent = parent.map(PathBuf::from);
        let parent = parent.or_else(|| own_folder(&read("cgroup"), &read("mountinfo")));
        let parent = parent.context("this process has no memory cgroup: give --cgroup")?;
        let is_one = parent.join("memory.limit_in_bytes").exists();
        let controllers = fs::read_to_string(parent.join("cgroup.subtree_control"));
        ensure!(
            is_one || controllers.is_ok_and(|names| names.contains("memory")),
            "the children of {} have no memory controller: give --cgroup, as in perf/tiers.md",
            parent.display()
        );
        let name = format!("tier-bench-{}-{}", std::process::id(), COUNT.fetch_add(1, Relaxed));
        let path = parent.join(name);
        fs::create_dir(&path).with_context(|| format!("creating {}", path.display()))?;
        let version = if is_one { Version::One } else { Version::Two };
        let cgroup = Self { path, version, anonymous_bytes_peak: Arc::default() };
        cgroup.limit(limit_bytes)?;
        cgroup.start_sampling();
        Ok(cgroup)
    }

    fn limit(&self, bytes: u64) -> Result<()> {
        let (memory, swap) = match self.version {
            Version::One => (
                "memory.limit_in_bytes",
                &[("memory.memsw.limit_in_bytes", bytes), ("memory.swappiness", 0)][..],
            ),
            Version::Two => ("memory.max", &[("memory.swap.max", 0)][..]),
        };
        self.write(memory, bytes)?;
        // A kernel that does not account for swap lacks these files.
        let mut present = swap.iter().filter(|(name, _)| self.path.join(name).exists());
        present.try_for_each(|(name, value)| self.write(name, *value))
    }

    fn write(&self, name: &str, value: u64) -> Result<()> {
        let file = self.path.join(name);
        fs::write(&file, value.to_string()).with_context(|| format!("writing {}", file.display()))
    }

    fn start_sampling(&self) {
        let name = if self.version == Version::One { "rss" } else { "anon" };
        let (file, peak) = (self.path.join("memory.stat"), Arc::clone(&self.anonymous_bytes_peak));
        // The thread ends when the cgroup is removed.
        thread::spawn(move || {
            while let Ok(bytes) = field(&file, name) {
                peak.fetch_max(bytes, Relaxed);
                thread::sleep(SAMPLE_INTERVAL);
            }
        });
    }

    /// Returns the words that run the program after them in this cgroup, from its first byte on.
    pub fn launcher(&self) -> Vec<OsString> {
        let script = r#"echo $$ > "$0" && exec "$@""#;
        vec!["sh".into(), "-c".into(), script.into(), self.path.join("cgroup.procs").into()]
    }

    /// Returns the peak of anonymous memory since the previous call.
    pub fn take_peak_bytes(&self) -> u64 {
        self.anonymous_bytes_peak.swap(0, Relaxed)
    }

    pub fn oom_kills(&self) -> Result<u64> {
        let one = self.version == Version::One;
        field(&self.path.join(if one { "memory.oom_control" } else { "memory.events" }), "oom_kill")
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            eprintln!("tier_bench: cannot remove {}: {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_folder_is_that_of_the_memory_controller() {
        let mounts = "37 36 0:33 / /cg/cpu rw - cgroup cgroup rw,cpu\n\
                      40 36 0:36 /box /cg/memory rw shared:1 - cgroup cgroup rw,memory\n\
                      46 36 0:42 / /cg/unified rw - cgroup2 cgroup2 rw\n";
        let folder = |cgroups| own_folder(cgroups, mounts);
        assert_eq!(folder("4:memory:/box/a\n1:cpu:/\n0::/\n"), Some("/cg/memory/a".into()));
        assert_eq!(folder("0::/user.slice/a\n"), Some("/cg/unified/user.slice/a".into()));
        assert_eq!(folder("1:cpu:/\n"), None);
    }
}
