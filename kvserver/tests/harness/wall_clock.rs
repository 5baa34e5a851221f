//! Gives a node a wall clock that a test can set wrong while the node runs.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::Cluster;

/// What a clock shows. A wrong one is off by ten years.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    Right,
    Ahead,
    Behind,
}

/// One node's clock. `wall_clock.c` says how the files work.
pub struct WallClock {
    node: u64,
    library: PathBuf,
    ahead: PathBuf,
    behind: PathBuf,
}

impl WallClock {
    /// Prepares a clock that is right.
    pub fn of(cluster: &Cluster, node: u64) -> WallClock {
        let [library, ahead, behind] = ["so", "ahead", "behind"]
            .map(|ending| cluster.data_dir().with_file_name(format!("clock-{node}.{ending}")));
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/harness/wall_clock.c");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", source, "-o"]).arg(&library);
        assert!(compiler.status().unwrap().success());
        WallClock { node, library, ahead, behind }
    }

    pub fn set(&self, time: Time) {
        for (switch, meaning) in [(&self.ahead, Time::Ahead), (&self.behind, Time::Behind)] {
            if time == meaning {
                fs::write(switch, "").unwrap();
            } else if switch.exists() {
                fs::remove_file(switch).unwrap();
            }
        }
    }

    /// Starts the node with this clock, and with further variables of the form `NAME=VALUE`.
    pub fn start_node(&self, cluster: &mut Cluster, variables: &[&str]) {
        let library = format!("LD_PRELOAD={}", self.library.display());
        let ahead = format!("CLOCK_AHEAD={}", self.ahead.display());
        let behind = format!("CLOCK_BEHIND={}", self.behind.display());
        let prefix = [&["env", &library, &ahead, &behind], variables].concat();
        cluster.start_node_under(self.node, &prefix);
    }
}
