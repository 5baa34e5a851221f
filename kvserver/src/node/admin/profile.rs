//! The pages about the process's fibers: their list, and flame graphs.
//!
//! Symbolization needs too much time and stack for a fiber, and parsing stacks reads source files.
//! So both run on the blocking pool.

use std::time::Duration;

use squall_profile::flame::{self, Subject};
use squall_profile::stacks::{Expand, Stacks};
use squall_raft::core::types::NodeId;

use super::http::{Response, Status};
use super::query::Query;

const SECONDS_DEFAULT: u64 = 10;
const SECONDS_MAX: u64 = 600;
const ON_CPU_RATE_HZ_DEFAULT: u64 = 99;
/// Lower, because each sample visits every fiber.
const OFF_CPU_RATE_HZ_DEFAULT: u64 = 20;
const RATE_HZ_MAX: u64 = 1000;

/// What the parameters of a flame graph's path select.
struct Options {
    seconds: u64,
    rate_hz: u32,
    expand: Expand,
    /// Folded stacks instead of the picture.
    as_text: bool,
}

impl Options {
    fn parse(subject: Subject, query: Query) -> Result<Self, String> {
        let rate_hz_default = match subject {
            Subject::OffCpu => OFF_CPU_RATE_HZ_DEFAULT,
            _ => ON_CPU_RATE_HZ_DEFAULT,
        };
        let runtime = query.value("expand").unwrap_or("").split(',').any(|part| part == "runtime");
        Ok(Self {
            seconds: query.number("seconds", SECONDS_DEFAULT, SECONDS_MAX)?,
            rate_hz: query.number("rate", rate_hz_default, RATE_HZ_MAX)? as u32,
            // The node's sampler does not see the kernel.
            expand: Expand::default().with_runtime(runtime),
            as_text: query.has("folded"),
        })
    }
}

/// Samples the fibers, and draws a flame graph. Blocks for the requested time.
pub(super) fn flame_graph(id: NodeId, subject: Subject, query: Query) -> Response {
    let Options { seconds, rate_hz, expand, as_text } = match Options::parse(subject, query) {
        Ok(options) => options,
        Err(problem) => return Response::text(Status::BadRequest, problem),
    };
    let duration = Duration::from_secs(seconds);
    let (mut profile, topic) = match subject {
        Subject::OffCpu => (squall_fiber::profile_off_cpu(duration, rate_hz), "where fibers wait"),
        _ => (squall_fiber::profile_on_cpu(duration, rate_hz), "on the CPU"),
    };
    let title = format!("node {id}: {topic}, {seconds} s");
    let drawn = squall_fiber::run_blocking(move || {
        let stacks = Stacks::parse(&profile.folded_with_sources(), expand)?;
        Ok(if as_text { stacks.to_string() } else { stacks.graph(subject, &title) })
    });
    match drawn {
        Ok(body) if as_text => Response::text(Status::Ok, body),
        Ok(body) => Response::ok("image/svg+xml", body),
        Err(flame::Error::Empty) if as_text => Response::text(Status::Ok, ""),
        Err(error) => Response::text(Status::Unavailable, format!("{error}\n")),
    }
}

/// Lists the live fibers.
pub(super) fn fibers(query: Query) -> Response {
    if query.has("backtraces") {
        let dump = squall_fiber::run_blocking(|| squall_fiber::dump().to_string());
        return Response::text(Status::Ok, dump);
    }
    let fibers = squall_fiber::fibers();
    let mut text = format!("{} fibers\n", fibers.len());
    for fiber in fibers {
        text += &format!("{fiber}\n");
    }
    Response::text(Status::Ok, text)
}
