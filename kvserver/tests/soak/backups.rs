//! The backup process, and the checks of its archive.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use crate::cold_load;
use crate::harness::{Cluster, KVCTL, Reply, eventually};
use crate::nodes::Nodes;

/// A short retention, so that the archive reaches its lasting size early in the run.
const PACE: &str = "--log-every 1s --snapshot-every 1min --keep-snapshots 3";
/// No key of the mixed load lives longer.
const SHORT_LIFETIME_MAX: Duration = Duration::from_secs(3);

pub struct Backups {
    pub archive_dir: PathBuf,
    config_file: PathBuf,
    log_file: PathBuf,
    process: Option<Child>,
}

impl Backups {
    pub fn start(dir: &Path, cluster: &Cluster) -> Backups {
        let mut backups = Backups {
            archive_dir: dir.join("archive"),
            config_file: cluster.config_file(),
            log_file: dir.join("backup.log"),
            process: None,
        };
        backups.start_process();
        backups.wait_for_present();
        backups
    }

    fn url(&self) -> String {
        format!("file://{}", self.archive_dir.display())
    }

    pub fn start_process(&mut self) {
        let log = File::options().create(true).append(true).open(&self.log_file).unwrap();
        // The process would outlive a run that is killed, and keep its disks mounted.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", KVCTL]);
        command.args(["backup", "run", "--to", &self.url(), "-f"]).arg(&self.config_file);
        command.args(PACE.split(' ')).stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn().unwrap());
    }

    pub fn kill_process(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    pub fn check_process(&mut self) {
        let status = self.process.as_mut().and_then(|process| process.try_wait().unwrap());
        assert_eq!(status, None, "the backup process has ended");
    }

    pub fn process_id(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    /// Runs a command on the archive, and returns its result or its failure.
    fn kvctl(&self, arguments: &[&str]) -> Result<Value, String> {
        let mut command = Command::new(KVCTL);
        command.args(arguments).args(["--from", &self.url(), "--json", "-f"]);
        let output = command.arg(&self.config_file).output().unwrap();
        let result = serde_json::from_slice(&output.stdout).ok();
        result.filter(|_| output.status.success()).ok_or_else(|| format!("{output:?}"))
    }

    /// Waits until the archive has all writes so far.
    fn wait_for_present(&self) {
        let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        eventually("the archive reaches the present", || {
            thread::sleep(Duration::from_millis(200));
            let list = self.kvctl(&["backup", "list"]).ok()?;
            let until_ms = list["periods"].as_array()?.last()?["until_unix_ms"].as_u64()?;
            (until_ms > now_ms).then_some(())
        });
    }

    /// Checks that the archive has caught up, and that all of it can be restored.
    pub fn verify(&self) {
        self.wait_for_present();
        let report = self.kvctl(&["backup", "verify"]).unwrap();
        assert_eq!(report["problems"], Value::Array(Vec::new()));
        let log = fs::read_to_string(&self.log_file).unwrap();
        assert_eq!(log.lines().find(|line| line.contains("panicked")), None);
    }

    /// Destroys the idle cluster, restores it from the archive, and compares all keys.
    pub fn check_restore(mut self, nodes: &mut Nodes) {
        thread::sleep(SHORT_LIFETIME_MAX);
        let before = digests(&nodes.cluster);
        self.wait_for_present();
        self.kill_process();
        nodes.destroy();

        let cluster = &mut nodes.cluster;
        self.kvctl(&["restore", "--data-dir", cluster.data_dir().to_str().unwrap()]).unwrap();
        cluster.start_all();
        nodes.wait_until_healed();
        let after = digests(&nodes.cluster);
        let mut keys = before.keys().chain(after.keys());
        let difference = keys.find(|key| before.get(key) != after.get(key));
        assert_eq!(difference, None, "a database and a key that differ after the restore");
        println!("the restore has the same {} keys", after.len());
    }
}

impl Drop for Backups {
    fn drop(&mut self) {
        self.kill_process();
    }
}

/// Returns a digest of the value and the presence of an expiry, for each database and key.
fn digests(cluster: &Cluster) -> BTreeMap<(u8, String), (Reply, bool)> {
    let (mut redis, mut digests) = (cluster.redis(1), BTreeMap::new());
    for database in 0..=cold_load::DATABASE {
        assert_eq!(redis.call(&["SELECT", &database.to_string()]), Reply::ok());
        let Reply::Array(keys) = redis.call(&["KEYS", "*"]) else { panic!("KEYS has failed") };
        assert!(!keys.is_empty(), "database {database} is empty");
        for key in keys.iter().map(Reply::text) {
            let digest = redis.call(&["DEBUG", "DIGEST-VALUE", &key]);
            assert!(matches!(digest, Reply::Array(_)), "{key}: {digest:?}");
            let expires = redis.call(&["TTL", &key]).integer() >= 0;
            digests.insert((database, key), (digest, expires));
        }
    }
    digests
}
