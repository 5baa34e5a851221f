//! The experiment in which one request computes, and the others should not notice.

use super::{Session, print_table, ratio_cell};
use crate::figures::alternate;
use crate::load::stall::{Latencies, REQUESTS_PER_S};
use crate::plan::{self, Contender};
use serde_json::{Value, json};
use squall_bench_harness::COMPUTE_TIME;

const SECONDS: u32 = 4;

impl Session {
    pub(super) fn stall(&self, workers: usize) -> Value {
        let takes_part = |own: &Contender| self.takes_part(own, *own == plan::THREADS);
        let contenders = plan::STALL.into_iter().filter(takes_part);
        let contenders: Vec<_> = contenders.flat_map(|own| self.with_other_build(own)).collect();
        let labels = contenders.iter().map(|contender| contender.label.into());
        let seconds = if self.arguments.quick { 1 } else { SECONDS };
        let results = alternate("stall", labels, 1..=self.rounds(5), |index| {
            self.programs.stall(contenders[index], workers, seconds)
        });
        let title = format!(
            "{REQUESTS_PER_S} echoes and one computation of {} ms a second, workers: {workers}",
            COMPUTE_TIME.as_millis()
        );
        let ratio_head = format!("x {}", plan::THREADS.label);
        let head = [title.as_str(), "p99 µs", "[min-max]", "p50 µs", "max µs", &ratio_head];
        let baseline = results.iter().find(|result| result.label == plan::THREADS.label);
        let p99 = |latencies: &Latencies| latencies.p99_us;
        let (mut rows, mut values) = (Vec::new(), Vec::new());
        for (contender, result) in contenders.iter().zip(&results) {
            let ratio = baseline.and_then(|baseline| result.ratio_to(baseline, p99));
            let mut row = result.row(p99);
            row.extend([result.median(|it| it.p50_us), result.median(|it| it.max_us)]);
            row.push(ratio_cell(ratio));
            rows.push(row);
            values.push(json!({
                "label": contender.label, "program": contender.program,
                "variant": contender.variant, "p99_us": result.summary(p99), "ratio_p99": ratio,
                "failure": result.failure, "rounds": result.rounds,
            }));
        }
        print_table(&head, &rows, &results);
        json!({
            "key": format!("stall-{workers}"), "title": title, "baseline": plan::THREADS.label,
            "workers": workers, "seconds": seconds, "entries": values,
        })
    }
}
