//! Runs a few random seeds as a smoke test; `bin/sim` runs many. Also runs each file in
//! `scenarios/`, which takes minutes in a debug build: `make test-scenarios` does that, with the
//! debug assertions, and `make scenarios` runs them quickly without.

use squall_sim_cluster::plan::{Profile, Scenario};
use squall_sim_cluster::run::{Options, Report, run};
use std::path::Path;
use std::time::Duration;

/// A debug build is tens of times slower.
const SEEDS: u64 = if cfg!(debug_assertions) { 1 } else { 10 };

fn run_checked(seed: u64, options: &Options) -> Report {
    let report = run(seed, options);
    let timeline: String = report.timeline.iter().map(|line| format!("{line}\n")).collect();
    assert!(report.failures.is_empty(), "seed {seed}: {:#?}\n{timeline}", report.failures);
    report
}

fn scenario_passes(name: &str) {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios").join(name).with_extension("txt");
    let text = std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let Scenario { nodes, steps } = text.parse().unwrap();
    assert!(!steps.is_empty());
    let options = Options {
        nodes,
        length: Duration::from_secs(22),
        steps: Some(steps),
        ..Options::default()
    };
    for seed in 1..=SEEDS {
        let report = run_checked(seed, &options);
        assert!(!report.faults.is_empty(), "nothing went wrong");
    }
}

fn options(profile: Profile) -> Options {
    Options { profile, length: Duration::from_secs(15), ..Options::default() }
}

fn passes(seed: u64, options: &Options) -> u64 {
    let report = run_checked(seed, options);
    assert!(report.operations.0 > 100, "only {} operations", report.operations.0);
    assert!(report.elections > 0);
    report.digest
}

#[test]
#[ignore = "long: `make test-long`"]
fn every_profile_passes_and_makes_its_faults() {
    for profile in Profile::FAULTY.into_iter().chain([Profile::None]) {
        passes(1, &options(profile));
    }
    let faults = run(3, &options(Profile::Net)).faults;
    assert!(!faults.is_empty() && !faults.contains_key("power loss"), "{faults:?}");
}

/// Hash map order, memory addresses, threads and the real clock must not affect a run.
#[test]
fn same_seed_gives_the_same_digest() {
    let digests: Vec<u64> = (0..2).map(|_| passes(44, &options(Profile::Swarm))).collect();
    assert_eq!(digests[0], digests[1]);
}

/// The seeds of the other tests select the other four workloads.
#[test]
fn ids_users_and_messages_pass() {
    for seed in [5, 6] {
        run_checked(seed, &options(Profile::Swarm));
    }
}

/// A follower that lags forwards reads to the leader. It must not do so for a tracking client: it
/// would not remember the key, and the client's barrier would prove nothing.
#[test]
fn caches_stay_fresh_at_a_follower_with_a_slow_disk() {
    let Scenario { steps, .. } = include_str!("../scenarios/gray_disk.txt").parse().unwrap();
    let length = Duration::from_secs(22);
    run_checked(4, &Options { length, steps: Some(steps), ..Options::default() });
}

/// The scenarios would also pass if no value were cold.
#[test]
#[ignore = "long: `make test-long`"]
fn cold_values_are_read_and_repaired() {
    let Scenario { steps, .. } = include_str!("../scenarios/rotten_values.txt").parse().unwrap();
    let length = Duration::from_secs(22);
    let options = Options { length, steps: Some(steps), ..Options::default() };
    // In some seeds a write needs the lost value first, and the node restarts instead.
    let has_value_from_a_peer = (1..=4).any(|seed| {
        let Report { faults, .. } = run_checked(seed, &options);
        assert!(faults.contains_key("tier: cold read"), "seed {seed}: {faults:?}");
        faults.contains_key("tier: value from a peer")
    });
    assert!(has_value_from_a_peer, "no seed has repaired a value with that of a peer");
}

#[test]
fn five_nodes_run_as_well_as_three() {
    passes(4, &Options { nodes: 5, ..options(Profile::Swarm) });
}

macro_rules! scenarios {
    ($($name:ident;)*) => {
        mod scenario {
            $(
                #[test]
                #[cfg_attr(debug_assertions, ignore = "long: `make test-scenarios`")]
                fn $name() {
                    super::scenario_passes(stringify!($name));
                }
            )*
        }

        #[test]
        fn every_script_is_run() {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
            let mut scripts: Vec<String> = std::fs::read_dir(folder)
                .unwrap()
                .map(|entry| entry.unwrap().path())
                .map(|path| path.file_stem().unwrap().to_string_lossy().into_owned())
                .collect();
            scripts.sort();
            let mut run = vec![$(stringify!($name).to_owned()),*];
            run.sort();
            assert_eq!(scripts, run);
        }
    };
}

scenarios! {
    archive_of_deposed_leaders;
    archive_of_moves;
    archive_of_splits;
    archiver_killed;
    bucket_outages;
    caches_through_splits;
    chained;
    churn;
    clock_years_ahead;
    clock_ahead_without_a_root;
    clocks;
    cold_values;
    cold_values_on_bad_disks;
    constrained_election;
    crash_in_the_journal;
    crashes_between_names;
    crash_in_a_first_split;
    crash_in_a_later_split;
    cut_configuration;
    damaged_log;
    deposed_leaders;
    diverged_replica;
    divided_members;
    divided_site_switches;
    drain_without_a_split;
    failing_reads;
    failing_syncs;
    fair_eviction;
    full_disk_behind_the_log;
    full_disks;
    gray_disk;
    growth_and_drains;
    handing_over;
    hanging_disk;
    held_up_leaders;
    idle_topology;
    interrupted_moves;
    jobs_for_dead_hosts;
    joined_while_away;
    journal_without_power;
    killed_at_the_first_start;
    killed_while_catching_up;
    kills_in_the_middle_of_calls;
    lagging_follower;
    lagging_partition;
    late_answers;
    late_requests;
    leases;
    lost_before_the_first_split;
    lost_disk;
    lost_names;
    lost_nodes;
    lost_partition;
    lost_rack;
    lost_root_majority;
    members_come_and_go;
    misdirected_reads;
    missed_seals;
    moves;
    moves_and_splits;
    nodes_without_replicas;
    one_way_links;
    operator_slips;
    orderly_stops;
    overtaken_reads;
    partial_restore;
    paused_leader;
    quorum_loss;
    removal_before_a_seal;
    removed_leader;
    replaced_entries;
    reset_connections;
    restart_after_a_snapshot;
    restart_in_a_joint_configuration;
    root_unreachable;
    rotten_disk;
    rotten_journal;
    rotten_values;
    served_while_away;
    single_server_change;
    site_switches;
    split_on_a_full_disk;
    splits;
    splits_without_power;
    stale_hints;
    stale_suffix;
    stop_while_cut_off;
    switch_without_copies;
    total_power_loss;
    transactions;
    torn_transactions;
    archived_transactions;
    unreadable_values;
    wrong_minority;
    wrong_removal;
}
