//! `squall-profile`: starts a program or attaches to one, and draws its flame graph.
//!
//! This file has the command line. A [`Profile`] comes from `sampling.rs` or `input.rs`, and goes
//! to `output.rs`.

#![forbid(unsafe_code)]

mod input;
mod output;
mod progress;
mod sampling;

use anyhow::Result;
use clap::{Parser, Subcommand, ValueEnum};
use output::Output;
use sampling::Sampling;
use squall_profile::flame::Subject;
use squall_profile::stacks::{Expand, Stacks};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

const AFTER_HELP: &str = "\
Two kinds of graph:
  on the CPU     Where CPU time goes. Uses perf if it is installed and permitted, which sees all
                 threads and the kernel; otherwise the runtime's sampler, which sees fibers.
  off the CPU    Where fibers wait, for what, and how long. Only the runtime can see this. Times add
                 up: 1,000 fibers that wait 1 s count as 1,000 s.

Examples:
  squall-profile run -- bin/simple_stress_test
  squall-profile run --off-cpu --seconds 10 -o waits.svg -- ./server --port 80
  squall-profile attach 4711                     a process, by perf
  squall-profile attach --off-cpu 4711           a kvserver node, by its admin port
  squall-profile attach 127.0.0.1:7479           the same by that port's address
  squall-profile attach --expand runtime 4711    with the frames of hooks, std and libc
  squall-profile diff before.folded after.folded -o diff.svg
  squall-profile svg perf.data                   a file of `perf record -g`
  squall-profile svg perf.data --speedscope profile.json
  perf script | squall-profile fold | flamegraph.pl > graph.svg

Reading a graph: each fiber is above the functions that it calls, and a frame's width is its share
of the time. The program is orange, the runtime blue and the kernel green. Each call into the
runtime or the kernel is one frame, unless you pass --expand.

The result is an SVG for a browser (click to zoom, Ctrl-F to search), and a .folded file with the
stacks as text for diff and other tools. A program can profile itself with squall::profile_on_cpu
and profile_off_cpu. A node serves the same graphs at http://ADMIN/debug/profile?seconds=10 and
/debug/offcpu?seconds=10.

Programs need frame pointers (-C force-frame-pointers=yes) and are best built with line tables.

Exit status: 0 drawn, 1 nothing to draw, 2 wrong usage.";

/// Draws flame graphs of programs on fibers: where they compute, and where they wait.
#[derive(Parser)]
#[command(version, after_help = AFTER_HELP)]
struct Arguments {
    #[command(subcommand)]
    action: Action,
    /// Show each frame of these parts, instead of one frame per call into them.
    #[arg(long, global = true, value_name = "PARTS", value_delimiter = ',')]
    expand: Vec<Part>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The scheduler, the hooks, std and libc.
    Runtime,
    /// Linux, which only perf sees.
    Kernel,
}

#[derive(Subcommand)]
enum Action {
    /// Start a program and profile it until it ends.
    Run {
        #[command(flatten)]
        sampling: Sampling,
        /// Stop the program with SIGTERM after this many seconds.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_400))]
        seconds: Option<u64>,
        #[command(flatten)]
        output: Output,
        /// The program and its arguments.
        #[arg(last = true, required = true, value_name = "PROGRAM")]
        program: Vec<OsString>,
    },
    /// Profile a running process.
    Attach {
        #[command(flatten)]
        sampling: Sampling,
        /// Seconds to sample.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
        seconds: u64,
        #[command(flatten)]
        output: Output,
        /// A process ID, or the address of a kvserver's admin port.
        #[arg(value_name = "PID|ADMIN")]
        target: String,
    },
    /// Draw what has changed from one run to another: red has grown, blue has shrunk.
    Diff {
        /// The first run: folded stacks, perf.data or the output of `perf script`.
        before: PathBuf,
        /// The second run, in any of these formats.
        after: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Draw a file: folded stacks, perf.data or the output of `perf script`.
    Svg {
        /// The file, or - for standard input. Folded stacks are `outer;inner WEIGHT` lines.
        input: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Print folded stacks with short names for flamegraph.pl, in place of stackcollapse-perf.pl.
    Fold {
        /// As for svg.
        #[arg(default_value = "-")]
        input: PathBuf,
    },
}

struct Profile {
    stacks: Stacks,
    subject: Subject,
    title: String,
    /// `None` for a profile from a file.
    sampler: Option<&'static str>,
}

fn main() -> ExitCode {
    let Arguments { action, expand } = Arguments::parse();
    let (runtime, kernel) = (expand.contains(&Part::Runtime), expand.contains(&Part::Kernel));
    match act(action, Expand::default().with_runtime(runtime).with_kernel(kernel)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("squall-profile: {error:#}");
            ExitCode::from(1)
        }
    }
}

fn act(action: Action, expand: Expand) -> Result<()> {
    match action {
        Action::Run { sampling, seconds, output, program } => {
            output.draw(&sampling.run(seconds.map(Duration::from_secs), &program, expand)?)
        }
        Action::Attach { sampling, seconds, output, target } => {
            output.draw(&sampling.attach(Duration::from_secs(seconds), &target, expand)?)
        }
        Action::Svg { input, output } => output.draw(&input::read(&input, expand)?),
        Action::Diff { before, after, output } => {
            output.compare(&input::read(&before, expand)?, &input::read(&after, expand)?)
        }
        Action::Fold { input } => output::print(&input::read(&input, expand)?.stacks.to_labels()),
    }
}
