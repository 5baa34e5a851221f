//! Takes generated clusters through growth, losses and drains, and judges each result.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use squall_balancer::{Cluster, Health, NodeId, check_drain, plan};

use crate::executor::{Outcome, Pace, settle};
use crate::maps::{self, GIB, add_node, add_partition, is_usable, node_mut, voters};
use crate::random::Random;
use crate::{judge, optimum};

/// A run may make this many copies beyond 1.2 times the bound, which is often near 0.
const SPARE_COPIES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sizes {
    Empty,
    /// Within 10% of each other, as hashing makes them.
    Similar,
    /// The databases differ by a factor of up to 8, and their partitions by up to 4.
    Skewed,
}

#[derive(Clone, Copy, Debug)]
struct Shape {
    nodes: usize,
    partitions: usize,
    replicas: usize,
    /// 0 leaves the nodes without racks.
    racks: usize,
    weight_max: usize,
    sizes: Sizes,
    standby_nodes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// The replicas are placed at random, whatever the racks.
    Disorder,
    /// Every node has every partition.
    FirstSplit,
    Growth,
    Loss,
    Drain,
    Replacement,
    NewSite,
}

struct Scenario {
    shape: Shape,
    cluster: Cluster,
    random: Random,
}

impl Shape {
    fn random(random: &mut Random) -> Self {
        let replicas = random.pick(&[3, 3, 3, 5]);
        let extra_nodes_max = random.pick(&[3, 8, 24]);
        let nodes = replicas + random.below(extra_nodes_max);
        Shape {
            nodes,
            partitions: 2 + random.below(4 * nodes),
            replicas,
            racks: random.pick(&[0, 0, 2, 3, 4, 7]),
            weight_max: random.pick(&[1, 1, 3]),
            sizes: random.pick(&[Sizes::Empty, Sizes::Similar, Sizes::Similar, Sizes::Skewed]),
            standby_nodes: random.pick(&[0, 0, 0, 2, 5]),
        }
    }
}

impl Scenario {
    /// Places the replicas at random, and leaves the standby site empty.
    fn new(shape: Shape, random: Random) -> Self {
        let mut scenario = Scenario { shape, cluster: maps::cluster(0), random };
        scenario.add_nodes(shape.nodes, None);
        scenario.cluster.nodes[..3].iter_mut().for_each(|node| node.votes_in_root = true);
        scenario.add_nodes(shape.standby_nodes, Some("east"));
        let whole = 1 + scenario.random.below(shape.partitions.min(8) / 2);
        scenario.add_database(None, whole);
        let databases = 1 + scenario.random.below(3);
        for database in 0..databases {
            scenario.add_database(Some(database as u8), (shape.partitions - whole) / databases);
        }
        scenario
    }

    fn add_nodes(&mut self, count: usize, site: Option<&str>) {
        for _ in 0..count {
            let node = add_node(&mut self.cluster);
            node.standby_site = site.map(Into::into);
            node.rack = node.id.checked_rem(self.shape.racks as u64).map(|rack| rack.to_string());
            node.weight = 1 + self.random.below(self.shape.weight_max) as u32;
        }
    }

    fn add_database(&mut self, database: Option<u8>, partitions: usize) {
        let scale = self.random.pick(&[1.0, 2.0, 8.0]);
        for _ in 0..partitions {
            let mut holders = Vec::new();
            while holders.len() < self.shape.replicas {
                let node = 1 + self.random.below(self.shape.nodes) as NodeId;
                holders.extend(Some(node).filter(|node| !holders.contains(node)));
            }
            let gib = match self.shape.sizes {
                Sizes::Empty => 0.0,
                Sizes::Similar => self.random.between(0.95, 1.05),
                Sizes::Skewed => scale * self.random.between(0.5, 2.0),
            };
            let partition = add_partition(&mut self.cluster, &holders);
            partition.divided_database = database;
            partition.replicas = self.shape.replicas;
            partition.bytes = (gib * GIB as f64) as u64;
        }
    }

    fn usable_nodes(&self) -> Vec<NodeId> {
        self.cluster.nodes.iter().filter(|node| is_usable(node)).map(|node| node.id).collect()
    }

    fn cause(&mut self, event: Event) {
        let usable = self.usable_nodes();
        match event {
            Event::Disorder => {}
            Event::FirstSplit => {
                for partition in &mut self.cluster.partitions {
                    partition.holders = usable.iter().copied().map(maps::holder).collect();
                }
            }
            Event::Growth => {
                let count = 1 + self.random.below(usable.len());
                self.add_nodes(count, None);
            }
            Event::Loss => {
                let node = self.random.pick(&usable);
                self.lose(node);
            }
            Event::Drain => {
                for _ in 0..1 + usable.len() / 8 {
                    let node = self.random.pick(&usable);
                    if check_drain(&self.cluster, node).is_ok() {
                        node_mut(&mut self.cluster, node).is_draining = true;
                    }
                }
            }
            Event::Replacement => {
                self.add_nodes(1, None);
                let node = self.random.pick(&usable);
                self.lose(node);
            }
            Event::NewSite => {
                let count = 1 + self.random.below(6);
                self.add_nodes(count, Some(&format!("site{}", self.cluster.nodes.len())));
            }
        }
    }

    /// Does nothing if the site would have too few nodes.
    fn lose(&mut self, id: NodeId) {
        let site = &maps::node(&self.cluster, id).standby_site;
        let peers = self.cluster.nodes.iter().filter(|n| is_usable(n) && n.standby_site == *site);
        if peers.count() <= self.shape.replicas {
            return;
        }
        node_mut(&mut self.cluster, id).health = Health::Lost;
        for index in 0..self.cluster.partitions.len() {
            if self.cluster.partitions[index].leader == Some(id) {
                let voters = voters(&self.cluster, &self.cluster.partitions[index]);
                self.cluster.partitions[index].leader = Some(self.random.pick(&voters));
            }
        }
    }

    fn settle(&mut self, pace: Pace) -> Outcome {
        let outcome = settle(&mut self.cluster, pace, &mut self.random);
        judge::assert_replicas_are_placed(&self.cluster);
        judge::assert_root_is_placed(&self.cluster);
        judge::assert_leaders_are_even(&self.cluster);
        let deviation = judge::deviation(&self.cluster);
        assert!(deviation.replicas <= 2 && deviation.size <= 2.5, "{deviation:?}");
        outcome
    }
}

/// The sums over the runs of one event with one kind of sizes.
#[derive(Debug, Default)]
struct Tally {
    runs: usize,
    replicas: usize,
    copies: usize,
    copies_min: usize,
    reversals: usize,
    /// The runs with more than 1.2 times the bound.
    runs_above: usize,
    /// The highest ratio of the copies to their bound, and that among bounds of at least 20.
    worst_ratios: (f64, f64),
}

impl Tally {
    fn run(&mut self, scenario: &mut Scenario, event: Event, pace: Pace) {
        scenario.cause(event);
        let before = scenario.cluster.clone();
        let Outcome { copies, reversals } = scenario.settle(pace);
        // The exact bound is slow, and the quick one suffices for most runs.
        let mut copies_min = judge::copies_min_by_sums(&before);
        if !is_near(copies, copies_min) {
            copies_min = optimum::copies_min(&before);
        }
        if scenario.shape.sizes != Sizes::Skewed && event > Event::FirstSplit {
            assert!(
                is_near(copies.saturating_sub(SPARE_COPIES), copies_min),
                "{copies} for {copies_min}"
            );
        }
        self.runs += 1;
        self.replicas += scenario.cluster.partitions.iter().map(|p| p.holders.len()).sum::<usize>();
        self.copies += copies;
        self.copies_min += copies_min;
        self.reversals += reversals;
        self.runs_above += usize::from(!is_near(copies, copies_min));
        let ratio = |from| if copies_min >= from { copies as f64 / copies_min as f64 } else { 0.0 };
        self.worst_ratios = (self.worst_ratios.0.max(ratio(1)), self.worst_ratios.1.max(ratio(20)));
    }
}

fn is_near(copies: usize, copies_min: usize) -> bool {
    copies as f64 <= 1.2 * copies_min as f64
}

fn run_seeds(seeds: Range<u64>) {
    use Event::{Disorder, Drain, FirstSplit, Growth, Loss, NewSite, Replacement};
    let mut tallies = BTreeMap::<_, Tally>::new();
    for (seed, pace) in seeds.flat_map(|seed| [(seed, Pace::Whole), (seed, Pace::Piecemeal)]) {
        let mut random = Random(seed);
        let shape = Shape::random(&mut random);
        let mut events = vec![random.pick(&[Disorder, FirstSplit])];
        events.extend((0..3).map(|_| random.pick(&[Growth, Loss, Drain, Replacement, NewSite])));
        let mut scenario = Scenario::new(shape, random);
        for event in events {
            println!("seed {seed}: {event:?}, {pace:?}, {shape:?}");
            tallies.entry((shape.sizes, event)).or_default().run(&mut scenario, event, pace);
        }
    }
    tallies.iter().for_each(|(kind, tally)| println!("{kind:?}: {tally:.2?}"));
    for (kind @ (sizes, event), tally) in tallies {
        match event {
            // The bound is 0, because the right drops need no copy.
            FirstSplit => assert!(100 * tally.copies <= tally.replicas, "{kind:?}"),
            _ => assert!(is_near(tally.copies, tally.copies_min), "{kind:?}"),
        }
        // A greedy choice can turn out wrong once the later ones are known.
        let may_err = sizes == Sizes::Skewed || event <= FirstSplit;
        let reversals_max = if may_err { tally.replicas / 5000 } else { 0 };
        assert!(tally.reversals <= reversals_max, "{kind:?}");
    }
}

fn large_scenario(nodes: usize, sizes: Sizes, racks: usize, weight_max: usize) -> Scenario {
    let partitions = 3 * nodes;
    let shape =
        Shape { nodes, partitions, replicas: 3, racks, weight_max, sizes, standby_nodes: 0 };
    Scenario::new(shape, Random(1))
}

/// Grows the cluster by a quarter, and then loses and drains nodes.
fn run_large(mut scenario: Scenario, pace: Pace) {
    scenario.settle(pace);
    for event in [Event::Growth, Event::Loss, Event::Drain] {
        match event {
            Event::Growth => scenario.add_nodes(scenario.shape.nodes / 4, None),
            _ => scenario.cause(event),
        }
        let cluster = &scenario.cluster;
        let holders = cluster.partitions.iter().flat_map(|partition| &partition.holders);
        let copies_min = match event {
            Event::Growth => judge::copies_min_by_sums(cluster),
            _ => holders.filter(|holder| !is_usable(maps::node(cluster, holder.node))).count(),
        };
        let Outcome { copies, reversals } = scenario.settle(pace);
        println!("{event:?}, {pace:?}: {copies} copies, at least {copies_min}, {reversals} undone");
        assert!(is_near(copies.saturating_sub(SPARE_COPIES), copies_min) && reversals == 0);
    }
}

#[test]
fn small_clusters_end_even_with_few_copies() {
    run_seeds(0..60);
}

#[test]
#[ignore = "long: `make test-long`"]
fn many_small_clusters_end_even_with_few_copies() {
    run_seeds(60..600);
}

#[test]
fn hundred_nodes_end_even_with_few_copies() {
    run_large(large_scenario(80, Sizes::Similar, 10, 3), Pace::Piecemeal);
}

#[test]
#[ignore = "long: `make test-long`"]
fn thousand_nodes_end_even_with_few_copies() {
    run_large(large_scenario(800, Sizes::Similar, 20, 3), Pace::Piecemeal);
    run_large(large_scenario(800, Sizes::Skewed, 0, 1), Pace::Whole);
}

/// Also prints how long a plan takes.
#[test]
#[ignore = "long: `make test-long`"]
fn thousand_nodes_come_to_rest() {
    let mut scenario = large_scenario(1000, Sizes::Similar, 20, 1);
    let count_steps = |cluster: &Cluster| {
        let start = Instant::now();
        let steps = plan(cluster).steps.len();
        println!("a plan with {steps} steps took {:.1?}", start.elapsed());
        steps
    };
    assert!(count_steps(&scenario.cluster) > 1000);
    scenario.settle(Pace::Whole);
    assert_eq!(count_steps(&scenario.cluster), 0);
}
