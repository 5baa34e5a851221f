//! Carries out the steps of a plan, and undoes timed faults. Called by `run.rs`.

use crate::cluster::{Cluster, Member};
use crate::plan::{Fault, Target};
use crate::splits::{self, SPREAD_KEYS};
use crate::{clocks, expectations, members, placement, replicas, tiers};
use squall_kvserver::client::KvClient;
use squall_sim::{Counted, DiskFaults, Host};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub fn inject(cluster: &Arc<Cluster>, fault: Fault) {
    cluster.world.note(format!("fault: {fault}"));
    let is = |host: &Host, target: Target| host.address() == cluster.find(target).host.address();
    let healthy = DiskFaults::default();
    let set_disk = |target, faults, time, name| {
        cluster.world.count_fault(name);
        let member = Arc::clone(cluster.find(target));
        member.set_disk_faults(faults);
        cluster.later(time, move |_| member.set_disk_faults(healthy));
    };
    match fault {
        Fault::Kill(target) => cluster.find(target).kill(),
        Fault::Stop(target) => {
            cluster.world.count_fault("stop");
            cluster.find(target).must_stop.store(true, Relaxed);
        }
        Fault::KillInCall(target, calls, of) => {
            if let Some(process) = cluster.find(target).process() {
                process.kill_after(calls, of);
            }
        }
        Fault::PowerOffInCall(target, calls, of, time) => {
            cluster.power_off_in_call(cluster.find(target), calls, of, time)
        }
        Fault::Churn(time) => churn(cluster, time),
        Fault::PowerOff(target, time) => cluster.power_off(cluster.find(target), time),
        Fault::PowerOffAll(time) => {
            cluster.members.iter().for_each(|member| cluster.power_off(member, time))
        }
        Fault::Pause(target, time) => {
            if let Some(process) = cluster.find(target).process() {
                process.pause();
                cluster.later(time, move |_| process.resume());
            }
        }
        Fault::Isolate(node, time) => {
            cluster.cut(|from, to| is(from, node) || is(to, node), time, "isolation")
        }
        Fault::IsolateClients(node, time) => cluster.isolate_clients(node, time),
        Fault::DropOutgoing(node, time) => {
            cluster.cut(|from, _| is(from, node), time, "one-way cut")
        }
        Fault::DropIncoming(node, time) => cluster.cut(|_, to| is(to, node), time, "one-way cut"),
        Fault::Unlink(one, other, time) => {
            let joining = |from: &Host, to: &Host| {
                is(from, one) && is(to, other) || is(from, other) && is(to, one)
            };
            cluster.cut(joining, time, "partial cut");
        }
        Fault::PartitionAll(time) => cluster.cut(|_, _| true, time, "full cut"),
        Fault::Reset(node) => cluster.find(node).host.reset_connections(),
        Fault::SlowLinks(ms, time) => {
            cluster.set_links(Duration::from_millis(ms), 0.0, time, "slow links")
        }
        Fault::LossyLinks(percent, time) => {
            let loss = percent as f64 / 100.0;
            cluster.set_links(Duration::from_millis(1), loss, time, "lossy links");
        }
        Fault::SlowDisk(node, times, time) => {
            let faults = DiskFaults { slowness: times as f64, ..healthy };
            set_disk(node, faults, time, "slow disk");
        }
        Fault::FailingSyncs(node, time) => {
            set_disk(node, DiskFaults { sync_error: 0.3, ..healthy }, time, "failing syncs");
        }
        Fault::FailingWrites(node, time) => {
            set_disk(node, DiskFaults { write_error: 0.1, ..healthy }, time, "failing writes");
        }
        Fault::FullDisk(node, time) => {
            set_disk(node, DiskFaults { capacity_bytes: 0, ..healthy }, time, "full disk");
        }
        Fault::HangingDisk(node, time) => {
            let faults = DiskFaults { hangs: true, ..healthy };
            set_disk(node, faults, time, "hanging disk");
        }
        Fault::FailingReads(node, time) => {
            let faults = DiskFaults { read_error: 0.1, ..healthy };
            cluster.world.count_fault("failing reads");
            cluster.restart_with(cluster.find(node), faults, time);
        }
        Fault::MisdirectedReads(node, time) => {
            if let Some(member) = cluster.find_to_damage(node) {
                let faults = DiskFaults { misdirected_read: 0.05, ..healthy };
                cluster.world.count_fault("misdirected reads");
                cluster.checker.excuses(member.id);
                member.misreads.store(true, Relaxed);
                member.has_misread.store(true, Relaxed);
                cluster.restart_with(member, faults, time);
            }
        }
        Fault::Rot(node) => cluster.find_to_rot(node).into_iter().for_each(|it| cluster.rot(it)),
        Fault::RotJournal(node) => {
            cluster.find_to_rot(node).into_iter().for_each(|it| cluster.rot_journal(it));
        }
        // The reserve of the smallest logs is less than one entry.
        Fault::ExpectDeletes(_) if cluster.tuning.snapshot_log_bytes < 50 << 10 => {}
        Fault::ExpectDeletes(limit) => {
            let kv_client = KvClient::new(&cluster.traffic.config)
                .map(|kv_client| kv_client.with_timeout(limit));
            // Reads must work too.
            let delete = |kv_client: &KvClient| {
                kv_client.get("progress").and_then(|_| kv_client.delete("progress"))
            };
            if let Err(error) = kv_client.and_then(|kv_client| delete(&kv_client)) {
                cluster.fail(format!("no key could be deleted within {limit:?}: {error}"));
            }
        }
        Fault::ExpectProgress(limit) => {
            if !write_within(cluster, limit) {
                cluster.fail(format!("no write succeeded within {limit:?}"));
            }
        }
        Fault::ExpectService(limit) => splits::expect_service(cluster, limit),
        Fault::Split(database, count) => splits::split(cluster, database, count),
        Fault::StartTransactions => cluster.world.count_fault("start with transactions"),
        Fault::StartDivided(_) => cluster.world.count_fault("divided start"),
        Fault::CutRoot(time) => {
            cluster.world.count_fault("cut of the root");
            cluster.checker.set_cut(true);
            cluster.later(time, |cluster| cluster.checker.set_cut(false));
        }
        Fault::Sweep(_) => unreachable!("`plan::sweep` replaces it"),
        Fault::Transfer(to) => members::transfer(cluster, cluster.find(to)),
        Fault::Add(node) => members::add(cluster, cluster.find(node), true),
        Fault::AddLearner(node) => members::add(cluster, cluster.find(node), false),
        Fault::Remove(node) => members::remove(cluster, cluster.find(node)),
        Fault::RemoveWrong(node) => members::remove_wrong(cluster, cluster.find(node)),
        Fault::SwitchSite => members::switch_site(cluster),
        Fault::Wipe(node) => members::wipe(cluster, node),
        Fault::Restore(node) => replicas::restore(cluster, node),
        Fault::Diverge(node) => replicas::diverge(cluster, node),
        Fault::Archive(fault) => cluster.backups.iter().for_each(|backups| backups.inject(fault)),
        Fault::Placement(fault) => placement::inject(cluster, fault),
        Fault::Tier(fault) => tiers::inject(cluster, fault),
        Fault::Clock(node, ahead_ms, drift_ppm) => {
            clocks::set(cluster, cluster.find(node), ahead_ms, drift_ppm);
        }
        Fault::WrongClocks(ahead_ms, time) => {
            let minority = clocks::draw_minority(cluster);
            for member in &minority {
                clocks::set(cluster, member, ahead_ms, 0);
                member.kill();
            }
            let is_wrong =
                |host: &Host| minority.iter().any(|it| it.host.address() == host.address());
            cluster.cut(|from, to| is_wrong(from) != is_wrong(to), time, "wrong clocks");
        }
        Fault::LosePartition(time) => match splits::majority_of_one(cluster) {
            Some(voters) => voters.iter().for_each(|voter| cluster.power_off(voter, time)),
            None => cluster.fail("no partition can be lost without the others".into()),
        },
        Fault::Expect(expectation) => expectations::check(cluster, expectation),
    }
}

impl Cluster {
    fn pairs(&self) -> Vec<(&Host, &Host)> {
        let hosts: Vec<&Host> = self.members.iter().map(|member| &member.host).collect();
        let pairs = hosts.iter().flat_map(|from| hosts.iter().map(|to| (*from, *to)));
        pairs.filter(|(from, to)| from.address() != to.address()).collect()
    }

    /// Schedules `undo`. It is skipped if the fault phase ends first.
    fn later(self: &Arc<Self>, after: Duration, undo: impl FnOnce(&Self) + Send + 'static) {
        let cluster = Arc::clone(self);
        squall_hook::spawn(move || {
            std::thread::sleep(after);
            if !cluster.faults_ended.load(Relaxed) {
                undo(&cluster);
            }
        });
    }

    /// Cuts the selected links between nodes for `time`.
    fn cut(
        self: &Arc<Self>,
        is_selected: impl Fn(&Host, &Host) -> bool,
        time: Duration,
        fault: &'static str,
    ) {
        self.world.count_fault(fault);
        let cuts: Vec<(Host, Host)> = self
            .pairs()
            .into_iter()
            .filter(|(from, to)| is_selected(from, to))
            .map(|(from, to)| (from.clone(), to.clone()))
            .collect();
        for (from, to) in &cuts {
            self.world.cut(from, to);
        }
        self.later(time, move |cluster| {
            cluster.world.note(format!("the cut ends ({fault})"));
            for (from, to) in &cuts {
                cluster.world.heal(from, to);
            }
        });
    }

    /// Cuts a node off from all clients. Their requests arrive after `time`.
    fn isolate_clients(self: &Arc<Self>, node: Target, time: Duration) {
        self.world.count_fault("cut from clients");
        let member = Arc::clone(self.find(node));
        self.world.partition(&self.clients.iter().collect::<Vec<_>>(), &[&member.host]);
        self.later(time, move |cluster| {
            cluster.world.note(format!("clients reach node {} again", member.id));
            for client in &cluster.clients {
                cluster.world.heal(client, &member.host);
                cluster.world.heal(&member.host, client);
            }
        });
    }

    /// Degrades client links too, so that a request can arrive long after its retry.
    fn set_links(
        self: &Arc<Self>,
        latency: Duration,
        loss: f64,
        time: Duration,
        fault: &'static str,
    ) {
        self.world.count_fault(fault);
        let set = |cluster: &Self, latency, loss| {
            for (from, to) in cluster.pairs() {
                cluster.world.set_link(from, to, latency, loss);
            }
            for client in &cluster.clients {
                for member in &cluster.members {
                    cluster.world.set_link(client, &member.host, latency, loss);
                    cluster.world.set_link(&member.host, client, latency, loss);
                }
            }
        };
        set(self, latency, loss);
        self.later(time, move |cluster| {
            cluster.world.note(format!("the links are good again ({fault})"));
            set(cluster, Duration::from_micros(200), 0.0);
        });
    }

    /// Skips nodes with bit rot. The proof that a record was synced may itself be unsynced, and
    /// without it a corrupt last record looks like a torn tail.
    pub fn power_off(self: &Arc<Self>, member: &Member, time: Duration) {
        let host = member.host.clone();
        if host.is_up() && !member.rotten.load(Relaxed) {
            host.power_off();
            member.has_lost_power.store(true, Relaxed);
            self.later(time, move |_| host.power_on());
        }
    }

    fn power_off_in_call(
        self: &Arc<Self>,
        member: &Arc<Member>,
        calls: u64,
        of: Counted,
        time: Duration,
    ) {
        let Some(process) = member.process().filter(|_| !member.rotten.load(Relaxed)) else {
            return;
        };
        process.power_off_after(calls, of);
        let member = Arc::clone(member);
        squall_hook::spawn(move || {
            process.wait();
            member.has_lost_power.store(true, Relaxed);
            std::thread::sleep(time);
            member.host.power_on();
        });
    }

    /// Restarts a node, so that it recovers from a disk with these faults.
    fn restart_with(self: &Arc<Self>, member: &Arc<Member>, faults: DiskFaults, time: Duration) {
        member.set_disk_faults(faults);
        member.kill();
        let member = Arc::clone(member);
        self.later(time, move |_| {
            member.set_disk_faults(DiskFaults::default());
            member.misreads.store(false, Relaxed);
        });
    }

    /// Bit rot must not follow an unrecovered power loss either: see `power_off`.
    fn find_to_rot(&self, node: Target) -> Option<&Arc<Member>> {
        self.find_to_damage(node).filter(|member| !member.has_lost_power.load(Relaxed))
    }

    fn rot(&self, member: &Member) {
        let mut random = self.world.random(&format!("rot at {:?}", self.world.now()));
        // A node that keeps running meets the damage when it scrubs, or sends a snapshot.
        if let Some(process) = member.process().filter(|_| random.chance(0.7)) {
            process.kill();
        }
        let harm = if random.chance(0.3) { Host::break_sector } else { Host::rot };
        let is_data = |path: &String| path.ends_with(".wal") || path.ends_with(".snap");
        let files: Vec<String> = member.host.files("/data").into_iter().filter(is_data).collect();
        if !files.is_empty() && harm(&member.host, random.choice::<String>(&files)) {
            self.note_rot(member);
            member.must_repair.store(false, Relaxed);
        }
    }

    fn rot_journal(&self, member: &Member) {
        let mut random = self.world.random(&format!("journal rot at {:?}", self.world.now()));
        member.kill();
        let is_segment = |path: &&String| path.contains("/journal/") && path.ends_with(".wal");
        for path in member.host.files("/data").iter().filter(is_segment) {
            let harm = if random.chance(0.2) { Host::break_sector } else { Host::rot };
            if random.chance(2.0 / 3.0) && harm(&member.host, path) {
                self.world.count_fault("rot in a journal");
                // The journal has no vote, so its damage alone never retires a node.
                member.must_repair.fetch_or(!member.rotten.load(Relaxed), Relaxed);
                self.note_rot(member);
            }
        }
    }

    fn note_rot(&self, member: &Member) {
        self.checker.excuses(member.id);
        member.rotten.store(true, Relaxed);
    }
}

/// Disrupts each new leader right after its election, when the most work is in flight.
fn churn(cluster: &Arc<Cluster>, time: Duration) {
    let cluster = Arc::clone(cluster);
    let until = cluster.world.now() + time;
    let mut random = cluster.world.random(&format!("churn until {until:?}"));
    squall_hook::spawn(move || {
        // Start with the current leader.
        let mut term = cluster.checker.term().saturating_sub(1);
        loop {
            let election =
                cluster.checker.wait_for_election(term, until.saturating_sub(cluster.world.now()));
            let Some((next, leader)) = election.filter(|_| !cluster.faults_ended()) else { return };
            term = next;
            let (member, leader) = (cluster.find(Target::Node(leader)), Target::Node(leader));
            let pause = random.duration(Duration::from_millis(10)..Duration::from_millis(1_000));
            match (random.below(4), member.process()) {
                (0, Some(process)) => process.kill_after(random.below(100), Counted::Calls),
                (1, _) => {
                    cluster.power_off_in_call(member, random.below(60), Counted::Calls, pause)
                }
                (2, _) => {
                    cluster.power_off_in_call(member, random.below(10), Counted::DiskCalls, pause)
                }
                _ => inject(&cluster, Fault::Isolate(leader, pause)),
            }
        }
    });
}

/// Retries refused writes: a node needs a second to notice that its disk has free space again.
pub fn write_within(cluster: &Cluster, limit: Duration) -> bool {
    let Ok(kv_client) =
        KvClient::new(&cluster.traffic.config).map(|kv_client| kv_client.with_timeout(limit))
    else {
        return false;
    };
    let began = cluster.world.now();
    let spread = SPREAD_KEYS.into_iter().filter(|_| cluster.traffic.has_splits);
    for key in ["progress"].into_iter().chain(spread) {
        while kv_client.put(key, "1").is_err() {
            if cluster.world.now() - began > limit {
                return false;
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    cluster.world.now() - began <= limit
}
