//! `fiberize PROGRAM`: sets `LD_PRELOAD` and the library's variables, then becomes the program.

// Rust's own start-up ignores SIGPIPE and reopens closed standard streams. The program must
// inherit both as they were.
#![no_main]

mod variables;

use std::ffi::{OsString, c_char, c_int};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use object::elf::PT_INTERP;
use object::read::elf::{ElfFile64, ProgramHeader};

const LIBRARY: &str = "libsquall_fiberize.so";
const LIBRARY_VARIABLE: &str = "FIBERIZE_LIBRARY";

// The exit codes are those of `env`.
const EXIT_LAUNCHER_FAILED: c_int = 125;
const EXIT_CANNOT_RUN: c_int = 126;
const EXIT_NOT_FOUND: c_int = 127;

/// Runs the threads of an unmodified program as fibers.
#[derive(Parser)]
#[command(name = "fiberize", version)]
struct Options {
    /// Threads that run the fibers [default: one per CPU]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(variables::WORKERS_MAX)))]
    workers: Option<u16>,
    /// Keep the threads that start in a file with this in its name; may be repeated
    #[arg(long, value_name = "LIBRARY")]
    keep_threads: Vec<String>,
    /// Print to standard error which threads need a kernel thread, and why
    #[arg(long)]
    report: bool,
    /// Name each worker after the fiber that it runs, for perf; slows the program
    #[arg(long)]
    name_workers: bool,
    /// The program and its arguments
    #[arg(value_name = "PROGRAM", required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
}

fn find_library() -> Result<PathBuf> {
    let launcher = env::current_exe().context("cannot find the launcher's own path")?;
    let near = |folder| launcher.with_file_name(folder).join(LIBRARY);
    let candidates = match env::var_os(LIBRARY_VARIABLE) {
        Some(path) => vec![path.into()],
        None => [".", "../lib", "../lib/squall"].map(near).to_vec(),
    };
    let Some(path) = candidates.iter().find_map(|path| path.canonicalize().ok()) else {
        let places: Vec<_> = candidates.iter().map(|path| path.to_string_lossy()).collect();
        bail!("{LIBRARY} is not at {}: set {LIBRARY_VARIABLE}", places.join(" or "));
    };
    ensure!(
        !path.to_string_lossy().contains([' ', ':']),
        "LD_PRELOAD cannot hold a path with a space or colon: {}",
        path.display()
    );
    Ok(path)
}

/// Returns why the dynamic linker will not preload anything into the program.
fn obstacle(program: &Path) -> Option<&'static str> {
    let file = open_program(program)?;
    if changes_identity(&file.metadata().ok()?) {
        return Some("is setuid or setgid");
    }
    let data = object::ReadCache::new(file);
    let elf = ElfFile64::<object::Endianness, _>::parse(&data).ok()?;
    let mut headers = elf.elf_program_headers().iter();
    let has_interpreter = headers.any(|header| header.p_type(elf.endian()) == PT_INTERP);
    if has_interpreter { None } else { Some("is statically linked") }
}

/// Searches `PATH` for a bare name, as `exec` will.
fn open_program(program: &Path) -> Option<fs::File> {
    if program.components().count() > 1 {
        return fs::File::open(program).ok();
    }
    let open = |folder: PathBuf| fs::File::open(folder.join(program)).ok();
    env::split_paths(&env::var_os("PATH")?).find_map(open)
}

fn changes_identity(program: &fs::Metadata) -> bool {
    // SAFETY: takes no arguments.
    let user = unsafe { libc::getuid() };
    // SAFETY: takes no arguments.
    let group = unsafe { libc::getgid() };
    let changes_user = program.mode() & libc::S_ISUID != 0 && program.uid() != user;
    let changes_group = program.mode() & libc::S_ISGID != 0 && program.gid() != group;
    changes_user || changes_group
}

fn command(options: &Options) -> Result<Command> {
    let mut preload = find_library()?.into_os_string();
    if let Some(others) = env::var_os("LD_PRELOAD") {
        preload.extend([":".into(), others]);
    }
    let mut command = Command::new(&options.command[0]);
    command.args(&options.command[1..]).env("LD_PRELOAD", preload);
    if let Some(workers) = options.workers {
        command.env(variables::WORKERS, workers.to_string());
    }
    if !options.keep_threads.is_empty() {
        command.env(variables::KEEP_THREADS, options.keep_threads.join(","));
    }
    if options.report {
        command.env(variables::REPORT, "1");
    }
    if options.name_workers {
        command.env(variables::NAME_WORKERS, "1");
    }
    // std's `exec` resets SIGPIPE, which the program must inherit as it was.
    // SAFETY: restores the default action or "ignore"; neither is a handler.
    unsafe {
        let inherited = libc::signal(libc::SIGPIPE, libc::SIG_IGN);
        command.pre_exec(move || {
            libc::signal(libc::SIGPIPE, inherited);
            Ok(())
        });
    }
    Ok(command)
}

#[unsafe(no_mangle)]
extern "C" fn main(_: c_int, _: *const *const c_char) -> c_int {
    let options = Options::parse();
    let program = Path::new(&options.command[0]);
    if let Some(obstacle) = obstacle(program) {
        eprintln!("fiberize: {} {obstacle}, so its threads stay threads", program.display());
    }
    let mut command = match command(&options) {
        Ok(command) => command,
        Err(error) => {
            eprintln!("fiberize: {error:#}");
            return EXIT_LAUNCHER_FAILED;
        }
    };
    let error = command.exec();
    eprintln!("fiberize: cannot run {}: {error}", program.display());
    if error.kind() == io::ErrorKind::NotFound { EXIT_NOT_FOUND } else { EXIT_CANNOT_RUN }
}
