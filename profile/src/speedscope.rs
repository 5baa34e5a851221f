//! Exports stacks as a sampled profile of speedscope, for `stacks.rs`.

use crate::flame::Subject;
use crate::frame::Frame;
use crate::stacks::Stacks;
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap};

pub(crate) fn file(stacks: &Stacks, subject: Subject, title: &str) -> Value {
    let frames: BTreeSet<&Frame> = stacks.0.keys().flatten().collect();
    let indices: HashMap<&Frame, usize> = frames.iter().copied().zip(0..).collect();
    let samples = stacks.0.keys().map(|stack| stack.iter().map(|frame| indices[frame]).collect());
    // speedscope identifies a frame by name and file, and shows the file in the tooltip.
    let frames = frames.iter().map(|frame| json!({ "name": frame.label(), "file": frame.name }));
    json!({
        "$schema": "https://www.speedscope.app/file-format-schema.json",
        "exporter": concat!("squall-profile@", env!("CARGO_PKG_VERSION")),
        "name": title,
        "shared": { "frames": frames.collect::<Vec<_>>() },
        "profiles": [{
            "type": "sampled",
            "name": title,
            "unit": match subject {
                Subject::OnCpu | Subject::OffCpu => "microseconds",
                Subject::OnCpuSamples | Subject::Unknown => "none",
            },
            "startValue": 0,
            "endValue": stacks.total(),
            "samples": samples.collect::<Vec<Vec<_>>>(),
            "weights": stacks.0.values().collect::<Vec<_>>(),
        }],
    })
}
