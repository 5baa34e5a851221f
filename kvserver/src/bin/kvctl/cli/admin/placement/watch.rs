//! Follows the balancer for a subcommand that waits, and shows progress and obstacles.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use squall_api::partitions::{Overview, PartitionView};
use squall_client::{AdminClient, explain};

use super::{NO_BALANCER, describe_change};
use crate::cli::Cluster;
use crate::cli::output::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// An obstacle's text may have figures that change with each poll.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);
const PAUSED: &str = "the balancer is paused; run `kvctl balance resume` to continue";

pub struct Watch {
    admin: AdminClient,
    pub progress: Progress,
    /// The latest warnings, and when they were shown.
    warnings: Vec<String>,
    warned_at: Option<Instant>,
    /// For how long the balancer may be unreachable; `None` for ever.
    timeout: Option<Duration>,
    shows_obstacles: bool,
}

impl Watch {
    pub fn new(cluster: &Cluster, admin: AdminClient) -> Result<Self> {
        let progress = Progress::interruptible(cluster.format)?;
        Ok(Self {
            admin,
            progress,
            warnings: Vec::new(),
            warned_at: None,
            timeout: None,
            shows_obstacles: true,
        })
    }

    /// For a wait that the balancer's obstacles do not delay.
    pub fn without_obstacles(self) -> Self {
        Self { shows_obstacles: false, ..self }
    }

    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Passes `examine` the balancer's overviews from `version` on, until it breaks or fails.
    /// Otherwise it returns the line of progress. There is no time limit, because a copy takes as
    /// long as its size requires, and a later leader continues it. `afterwards` says what follows
    /// an interruption.
    pub fn until<T>(
        &mut self,
        version: u64,
        afterwards: &str,
        mut examine: impl FnMut(&Overview) -> Result<ControlFlow<T, String>>,
    ) -> Result<T> {
        let mut line = None;
        let mut reached_at = Instant::now();
        loop {
            let overview = match self.admin.overview() {
                Ok(overview) if overview.balancer.is_none() => Err(NO_BALANCER.to_owned()),
                result => result.map_err(|error| explain(&error)),
            };
            if overview.is_ok() {
                reached_at = Instant::now();
            }
            match overview {
                Ok(overview) if overview.version < version => {}
                Ok(overview) => match examine(&overview)? {
                    ControlFlow::Break(result) => return Ok(result),
                    ControlFlow::Continue(state) => {
                        // The first state appears at once, also in a log.
                        if line.is_none() {
                            self.progress.warn(format_args!("waiting: {state}"));
                        }
                        line = Some(state);
                        if self.shows_obstacles {
                            self.warn(obstacles(&overview));
                        }
                    }
                },
                Err(reason) if self.timeout.is_some_and(|time| reached_at.elapsed() >= time) => {
                    bail!(reason)
                }
                Err(reason) => self.warn(vec![reason]),
            }
            let state = line.as_deref().unwrap_or("waiting for the balancer");
            if self.progress.show(format_args!("{state}")).is_err() {
                bail!("interrupted; {afterwards}");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Shows those of `warnings` that are new.
    fn warn(&mut self, warnings: Vec<String>) {
        if self.warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            self.progress.warn(format_args!("waiting: {warning}"));
            self.warned_at = Some(Instant::now());
        }
        self.warnings = warnings;
    }
}

/// Returns the overview's obstacles, and a pause that delays steps.
pub fn obstacles(overview: &Overview) -> Vec<String> {
    let pause = (overview.is_paused && !overview.steps.is_empty()).then(|| PAUSED.to_owned());
    pause.into_iter().chain(overview.obstacles.iter().cloned()).collect()
}

/// Such as `partition 3: node 4 joins (1.0 of 8.0 MiB), node 1 leaves`.
pub fn describe_move(view: &PartitionView) -> String {
    let seats = view.seats.iter();
    let changes = seats.filter_map(|seat| describe_change(seat.node, seat.state, seat.transfer));
    format!("partition {}: {}", view.partition.group, Vec::from_iter(changes).join(", "))
}
