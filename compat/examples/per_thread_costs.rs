//! Measures what crates with per-thread state cost when each of many live fibers has used them.
//!
//! `cargo run --release --manifest-path compat/Cargo.toml --example per_thread_costs`

use std::hint::black_box;
use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

const FIBERS: u32 = 10_000;
const CALLS: u32 = 2000;

static LOCAL: thread_local::ThreadLocal<u64> = thread_local::ThreadLocal::new();
static SWAP: LazyLock<arc_swap::ArcSwap<u64>> = LazyLock::new(Default::default);
static REGEX: LazyLock<regex::Regex> = LazyLock::new(|| regex::Regex::new(r"\w+@\w+").unwrap());

/// The name, what each fiber does once, and the call that is timed afterwards.
const CRATES: [(&str, fn(), fn()); 7] = [
    ("nothing", || (), || ()),
    ("thread_local, iter", || _ = LOCAL.get_or_default(), || _ = black_box(LOCAL.iter().count())),
    ("crossbeam-epoch, flush", || drop(crossbeam_epoch::pin()), || crossbeam_epoch::pin().flush()),
    ("arc-swap, store", || drop(SWAP.load()), || SWAP.store(Arc::new(1))),
    ("rand, random", random, random),
    ("regex, is_match", search, search),
    ("metrics, histogram", record, record),
];

fn random() {
    black_box(rand::random::<u64>());
}

fn search() {
    assert!(REGEX.is_match(black_box("write to a@b")));
}

fn record() {
    metrics::histogram!("seconds").record(1.0);
}

fn resident_bytes() -> f64 {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    // SAFETY: only returns a number.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    pages.split(' ').nth(1).unwrap().parse::<f64>().unwrap() * page_bytes as f64
}

fn time(calls: u32, call: fn()) -> Duration {
    let start = Instant::now();
    (0..calls).for_each(|_| black_box(call)());
    start.elapsed() / calls
}

fn measure((name, first_use, call): (&str, fn(), fn())) {
    first_use();
    let (alone, before) = (time(CALLS, call), resident_bytes());
    let (sender, first_uses) = squall::sync::unbounded();
    for sender in std::iter::repeat_n(sender, FIBERS as usize) {
        squall::spawn(move || {
            sender.send(time(1, first_use)).unwrap();
            squall::sleep(Duration::MAX);
        });
    }
    let first = first_uses.iter().take(FIBERS as usize).sum::<Duration>() / FIBERS;
    let kibibytes = (resident_bytes() - before) / f64::from(FIBERS) / 1024.0;
    println!(
        "{name:24}{kibibytes:8.1} KiB{first:>12.1?}{alone:>12.1?}{:>12.1?}",
        time(CALLS, call)
    );
}

fn main() {
    let Some(index) = std::env::args().nth(1) else {
        println!(
            "{:24}{:>12}{:>12}{:>12}{:>12}",
            "", "per fiber", "first use", "alone", "with all"
        );
        // A process for each, so that memory is not reused.
        for index in 0..CRATES.len() {
            Command::new(std::env::current_exe().unwrap()).arg(index.to_string()).status().unwrap();
        }
        return;
    };
    metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder().unwrap();
    squall::set_watchdog(Duration::ZERO);
    squall::main(|| measure(CRATES[index.parse::<usize>().unwrap()]));
}
