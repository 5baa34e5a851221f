//! What the benchmarks compare the tier with, besides Squall itself: Kvrocks, and the disk.

use super::WAIT;
use super::cgroup::Cgroup;
use crate::process::{Running, command_under};
use crate::servers::call;
use crate::wait::check_stop;
use anyhow::{Context, Result};
use std::fs::File;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::{NamedTempFile, TempDir};

const BLOCK_BYTES: usize = 4096;
const WRITE_BYTES: usize = 1 << 20;

pub struct Kvrocks {
    pub address: SocketAddr,
    /// Precedes the folder, so that the process ends before its files are deleted.
    pub running: Running,
    pub folder: TempDir,
}

impl Kvrocks {
    /// Returns the `given` program, or else the one in the PATH.
    pub fn find(given: Option<&Path>) -> Option<PathBuf> {
        let folders = std::env::var_os("PATH").unwrap_or_default();
        let mut paths = std::env::split_paths(&folders).map(|folder| folder.join("kvrocks"));
        given.map(Path::to_owned).or_else(|| paths.find(|path| path.is_file()))
    }

    /// Starts a server that syncs each write, as Squall does, and whose buffers fit `limit_bytes`.
    pub fn start(
        program: &Path,
        disk: &Path,
        cgroup: &Cgroup,
        limit_bytes: u64,
        options: &str,
    ) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("store-bench-").tempdir_in(disk)?;
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let limit_mib = limit_bytes >> 20;
        let settings = format!(
            "--bind 127.0.0.1 --port {} --log-dir stderr --log-level warning \
             --rocksdb.write_options.sync yes --rocksdb.compression no \
             --rocksdb.block_cache_size {} --rocksdb.write_buffer_size {}",
            address.port(),
            limit_mib / 4,
            (limit_mib / 16).clamp(1, 64),
        );
        let mut command = command_under(&cgroup.launcher(), program);
        command
            .args(settings.split(' '))
            .args(options.split_whitespace())
            .arg("--dir")
            .arg(folder.path());
        let running = Running::start(&mut command).context("starting kvrocks")?;
        let mut kvrocks = Self { address, running, folder };
        WAIT.until("Kvrocks to serve", || {
            kvrocks.running.check_running("kvrocks")?;
            Ok(call(address, &["PING"]).is_ok())
        })?;
        Ok(kvrocks)
    }

    /// Waits for its flushes and compactions, which would slow another contender's round.
    pub fn settle(&self) -> Result<()> {
        WAIT.until("the compactions of Kvrocks", || {
            let info = call(self.address, &["INFO", "rocksdb"])?;
            let is_busy = |line: &str| line.starts_with("num_running_") && !line.ends_with(":0");
            Ok(!info.lines().any(is_busy))
        })?;
        Ok(())
    }
}

/// A file for random reads that bypass the page cache.
pub struct Disk {
    file: NamedTempFile,
    blocks: u64,
}

impl Disk {
    pub fn new(folder: &Path, bytes: u64) -> Result<Self> {
        let mut file = tempfile::Builder::new().prefix("store-bench-").tempfile_in(folder)?;
        let (writes, mut buffer) = (bytes.div_ceil(WRITE_BYTES as u64), vec![0; WRITE_BYTES]);
        for _ in 0..writes {
            check_stop()?;
            fastrand::fill(&mut buffer);
            file.write_all(&buffer)?;
        }
        file.as_file().sync_all()?;
        Ok(Self { file, blocks: writes * (WRITE_BYTES / BLOCK_BYTES) as u64 })
    }

    /// Returns the reads of 4 KiB per second of so many threads.
    pub fn reads_per_s(&self, threads: u16, duration: Duration) -> Result<f64> {
        let file = File::options().read(true).custom_flags(nix::libc::O_DIRECT).open(&self.file);
        let (file, started) = (file.context("opening a file with O_DIRECT")?, Instant::now());
        let read = || {
            let (mut memory, mut reads) = (vec![0_u8; 2 * BLOCK_BYTES], 0_u64);
            let aligned = memory.as_ptr().align_offset(BLOCK_BYTES);
            while started.elapsed() < duration {
                check_stop()?;
                let offset = fastrand::u64(..self.blocks) * BLOCK_BYTES as u64;
                file.read_exact_at(&mut memory[aligned..][..BLOCK_BYTES], offset)?;
                reads += 1;
            }
            anyhow::Ok(reads)
        };
        let reads: Result<u64> = thread::scope(|scope| {
            let threads = Vec::from_iter((0..threads).map(|_| scope.spawn(read)));
            threads.into_iter().map(|thread| thread.join().expect("it does not panic")).sum()
        });
        Ok(reads? as f64 / started.elapsed().as_secs_f64())
    }
}
