//! Measures sequential disk throughput: buffered, direct and synced.

#![forbid(unsafe_code)]

use anyhow::{Context, Result};
use clap::Parser;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde_json::json;
use std::fs::{File, OpenOptions};
use std::io::{IsTerminal, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

/// Measures sequential writing and reading of a file, with each way of treating the page cache.
///
/// "buffered" measures the copy into the page cache. "fdatasync" includes one sync at the end.
/// "each block synced" uses O_DSYNC, as a log does. "direct" (O_DIRECT) bypasses the page cache;
/// without a sync the data may remain in the disk's cache. Exits with 1 if the data read differs
/// from the data written.
#[derive(Parser)]
#[command(version)]
pub(crate) struct Arguments {
    /// The folder for the temporary file.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// MiB to write and read.
    #[arg(long, default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    mib: u64,
    /// MiB to write in the slow tests that sync each block.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    synced_mib: u64,
    /// Block size in KiB; a multiple of 4.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(4..=65_536))]
    block_kib: u64,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// O_DIRECT requires this alignment of buffers and lengths.
const ALIGNMENT: usize = 4096;

struct Measurement {
    name: &'static str,
    bytes: u64,
    /// An error is the reason why the test was skipped.
    seconds: Result<f64, String>,
}

/// Fills a block with a pattern that depends on its number.
fn fill(block: u64, buffer: &mut [u8]) {
    for (index, word) in buffer.chunks_exact_mut(8).enumerate() {
        word.copy_from_slice(&(block << 32 ^ index as u64 ^ 0x5155_414c_4c00_0000).to_le_bytes());
    }
}

fn main() -> Result<ExitCode> {
    start(Arguments::parse())
}

pub(crate) fn start(arguments: Arguments) -> Result<ExitCode> {
    anyhow::ensure!(
        arguments.block_kib.is_multiple_of(4),
        "--block-kib {} is not a multiple of 4",
        arguments.block_kib
    );
    let path = arguments.dir.join(format!("io_speed_test.{}.tmp", std::process::id()));
    let result = measure_all(&arguments, &path);
    let _ = std::fs::remove_file(&path);
    let (measurements, differences) = result?;
    let mib = |measurement: &Measurement| measurement.bytes as f64 / f64::from(1 << 20);
    if arguments.json {
        let to_json = |row: &Measurement| match &row.seconds {
            Ok(seconds) => json!({
                "test": row.name, "bytes": row.bytes, "seconds": seconds,
                "mib_per_second": mib(row) / seconds,
            }),
            Err(why) => json!({ "test": row.name, "skipped": why }),
        };
        let rows: Vec<_> = measurements.iter().map(to_json).collect();
        let report =
            json!({ "block_kib": arguments.block_kib, "differences": differences, "tests": rows });
        println!("{report}");
    } else {
        println!("sequential I/O in blocks of {} KiB", arguments.block_kib);
        for row in &measurements {
            match &row.seconds {
                Ok(seconds) => println!(
                    "{:<30} {:>8.0} MiB {:>8.3} s {:>10.1} MiB/s",
                    row.name,
                    mib(row),
                    seconds,
                    mib(row) / seconds
                ),
                Err(why) => println!("{:<30} skipped: {why}", row.name),
            }
        }
        println!("blocks that were read differently: {differences}");
    }
    Ok(if differences == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn measure_all(arguments: &Arguments, path: &Path) -> Result<(Vec<Measurement>, u64)> {
    let block = (arguments.block_kib << 10) as usize;
    let blocks = (arguments.mib << 20).div_ceil(block as u64);
    let synced_blocks = (arguments.synced_mib << 20).div_ceil(block as u64);
    let mut memory = vec![0u8; block + ALIGNMENT];
    let start = memory.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut memory[start..start + block];
    let shows_progress = std::io::stderr().is_terminal() && !arguments.json;
    let mut measurements = Vec::new();
    let mut differences = 0;
    let mut record = |name: &'static str, blocks: u64, seconds: Result<f64>| {
        let seconds = seconds.map_err(|error| format!("{error:#}"));
        measurements.push(Measurement { name, bytes: blocks * block as u64, seconds });
    };
    let announce = |name: &str| {
        if shows_progress {
            eprint!("\r{name:<40}\r");
        }
    };
    let writes = [
        ("write, buffered", blocks, 0, false),
        ("write, buffered, fdatasync", blocks, 0, true),
        ("write, direct", blocks, libc::O_DIRECT, false),
        ("write, direct, fdatasync", blocks, libc::O_DIRECT, true),
        ("write, each block synced", synced_blocks, libc::O_DSYNC, false),
        ("write, direct, each block synced", synced_blocks, libc::O_DIRECT | libc::O_DSYNC, false),
    ];
    for (name, blocks, flags, sync) in writes {
        announce(name);
        record(name, blocks, write(path, blocks, buffer, flags, sync));
    }
    // The read tests need a file of full length.
    write(path, blocks, buffer, 0, true).with_context(|| path.display().to_string())?;
    for (name, flags, cold) in [
        ("read, cached", 0, false),
        ("read, not cached", 0, true),
        ("read, direct", libc::O_DIRECT, true),
    ] {
        announce(name);
        let seconds = read(path, blocks, buffer, flags, cold).map(|(seconds, wrong)| {
            differences += wrong;
            seconds
        });
        record(name, blocks, seconds);
    }
    Ok((measurements, differences))
}

fn write(path: &Path, blocks: u64, buffer: &mut [u8], flags: i32, sync: bool) -> Result<f64> {
    // Use a new file each time: overwriting allocated blocks has a different cost.
    let _ = std::fs::remove_file(path);
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(flags)
        .open(path)?;
    let started = Instant::now();
    for block in 0..blocks {
        fill(block, buffer);
        file.write_all(buffer)?;
    }
    if sync {
        file.sync_data()?;
    }
    Ok(started.elapsed().as_secs_f64())
}

/// Returns the seconds spent reading and the number of wrong blocks.
fn read(path: &Path, blocks: u64, buffer: &mut [u8], flags: i32, cold: bool) -> Result<(f64, u64)> {
    let mut file: File = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if cold {
        file.sync_data()?;
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    } else {
        std::io::copy(&mut file, &mut std::io::sink())?;
        file.rewind()?;
    }
    let mut expected = vec![0; buffer.len()];
    let mut wrong = 0;
    let mut seconds = 0.0;
    for block in 0..blocks {
        let started = Instant::now();
        file.read_exact(buffer)?;
        seconds += started.elapsed().as_secs_f64();
        fill(block, &mut expected);
        wrong += u64::from(buffer != expected);
    }
    Ok((seconds, wrong))
}
