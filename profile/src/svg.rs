//! Lays out a flame graph as the console does: callers above callees, the widest first.
//!
//! Only `flame.rs` calls it. The picture is complete without its script, `svg.js`, which adds zoom
//! and search.

use crate::flame::Subject;
use crate::frame::{Frame, Kind};
use crate::stacks::{SelfTime, Stacks};
use std::collections::{BTreeMap, BTreeSet};

/// Sizes are in pixels.
const WIDTH: f64 = 1100.0;
const MARGIN: f64 = 10.0;
const ROW: f64 = 20.0;
/// Narrower frames are omitted.
const FRAME_WIDTH_MIN: f64 = 0.2;
/// Narrower frames get their label only when zoomed. `svg.js` has these two values too.
const LABEL_WIDTH_MIN: f64 = 24.0;
/// The mean for the widest of the common fonts.
const CHARACTER_WIDTH: f64 = 7.0;
/// Deeper frames are omitted, which bounds the recursion.
const DEPTH_MAX: usize = 500;
const FUNCTIONS_LISTED: usize = 5;

const STYLE: &str = "text{font:12px Helvetica,Arial,'Liberation Sans',sans-serif;fill:#111}\
    .title{font-size:17px}.title,.strong{font-weight:bold}.note{fill:#555}\
    .end{text-anchor:end}.frame,#search{cursor:pointer}.frame rect{stroke:#fff}\
    .frame:hover rect{stroke:#111}.found rect{fill:#f0a3ff}";

/// All colours are light, because the text is dark.
fn colour(kind: Kind) -> &'static str {
    match kind {
        Kind::Fiber => "#d5d9de",
        Kind::Program => "#ffc880",
        Kind::Runtime => "#a8d2f5",
        Kind::Kernel => "#aadfa8",
        Kind::Wait => "#d9c6f5",
    }
}

/// Returns red for 1, grey for 0 and blue for -1.
fn colour_of_change(change: f64) -> String {
    let full = if change > 0.0 { [255.0, 125.0, 110.0] } else { [110.0, 170.0, 255.0] };
    let [r, g, b] = full.map(|full| 232.0 + (full - 232.0) * change.abs().sqrt());
    format!("rgb({r:.0},{g:.0},{b:.0})")
}

/// A frame with all its callees.
#[derive(Default)]
struct Node<'a> {
    weight: f64,
    percent: f64,
    /// The same as `percent` unless two profiles are compared.
    percent_before: f64,
    callees: BTreeMap<&'a Frame, Node<'a>>,
}

impl<'a> Node<'a> {
    /// Calls `add` with each node of each stack, and with the stack's weight and percentage.
    fn insert(&mut self, stacks: &'a Stacks, add: fn(&mut Self, f64, f64)) {
        let total = stacks.total();
        for (stack, &weight) in &stacks.0 {
            let mut node = &mut *self;
            add(node, weight, 100.0 * weight / total);
            for frame in stack.iter().take(DEPTH_MAX) {
                node = node.callees.entry(frame).or_default();
                add(node, weight, 100.0 * weight / total);
            }
        }
    }

    fn width(&self) -> f64 {
        (self.percent + self.percent_before) / 200.0 * (WIDTH - 2.0 * MARGIN)
    }

    fn change(&self) -> f64 {
        self.percent - self.percent_before
    }

    fn change_max(&self) -> f64 {
        self.callees.values().map(Self::change_max).fold(self.change().abs(), f64::max)
    }
}

struct Picture {
    elements: Vec<String>,
    height: f64,
    unit: &'static str,
    /// In a comparison, the change that gets the full colour.
    change_max: Option<f64>,
}

pub(crate) fn draw(
    stacks: &Stacks,
    before: Option<&Stacks>,
    subject: Subject,
    title: &str,
) -> String {
    let mut all = Node::default();
    all.insert(stacks, |node, weight, percent| {
        node.weight += weight;
        node.percent += percent;
    });
    all.insert(before.unwrap_or(stacks), |node, _, percent| node.percent_before += percent);
    // The lower bound keeps the noise between equal runs pale.
    let change_max = before.map(|_| all.change_max().max(5.0));
    let mut picture =
        Picture { elements: Vec::new(), height: 0.0, unit: subject.unit(), change_max };
    picture.text(MARGIN, 24.0, "title", title);
    picture.legend(stacks.0.keys().flatten().map(|frame| frame.kind).collect());
    let waits = stacks.0.keys().flatten().any(|frame| frame.kind == Kind::Wait);
    match before {
        Some(before) => picture.list("Largest changes of self time", &stacks.changes_since(before)),
        None if waits => picture.list("Functions that wait longest", &stacks.by_self_time()),
        None => picture.list("Most expensive functions, by self time", &stacks.by_self_time()),
    }
    picture.frame(&Frame::new("all", Kind::Fiber), &all, MARGIN, picture.height + 12.0);
    picture.finish()
}

impl Picture {
    fn text(&mut self, x: f64, y: f64, class: &str, text: &str) {
        let text = escaped(text);
        self.elements.push(format!(r#"<text x="{x}" y="{y}" class="{class}">{text}</text>"#));
        self.height = self.height.max(y);
    }

    fn swatch(&mut self, x: f64, baseline: f64, colour: &str) {
        let y = baseline - 11.0;
        self.elements
            .push(format!(r#"<rect x="{x}" y="{y}" width="13" height="13" fill="{colour}"/>"#));
    }

    fn legend(&mut self, kinds: BTreeSet<Kind>) {
        let entries: Vec<(String, String)> = match self.change_max {
            Some(_) => [(1.0, "larger share"), (0.0, "unchanged"), (-1.0, "smaller share")]
                .map(|(change, text)| (colour_of_change(change), text.into()))
                .into(),
            None => kinds.iter().map(|kind| (colour(*kind).into(), kind.to_string())).collect(),
        };
        let mut x = WIDTH - MARGIN;
        for (colour, text) in entries.iter().rev() {
            x -= 32.0 + CHARACTER_WIDTH * text.len() as f64;
            self.swatch(x, 48.0, colour);
            self.text(x + 18.0, 48.0, "", text);
        }
    }

    fn list(&mut self, heading: &str, times: &[SelfTime]) {
        self.text(MARGIN, 48.0, "note", heading);
        for time in times.iter().take(FUNCTIONS_LISTED) {
            let y = self.height + 18.0;
            let (colour, share) = match self.change_max {
                Some(_) => {
                    (colour_of_change(time.percent.signum()), format!("{:+.1}", time.percent))
                }
                None => (colour(time.kind).into(), format!("{:.1}", time.percent)),
            };
            self.text(MARGIN + 62.0, y, "strong end", &format!("{share} %"));
            self.swatch(MARGIN + 72.0, y, &colour);
            self.text(MARGIN + 92.0, y, "strong", &time.label);
            if let Some(caller) = &time.caller {
                let end = MARGIN + 114.0 + CHARACTER_WIDTH * time.label.len() as f64;
                self.text(end.max(340.0), y, "note", &format!("mostly from {caller}"));
            }
        }
    }

    /// Draws a frame and its callees. The inner `svg` cuts the label at its end, in any font.
    fn frame(&mut self, frame: &Frame, node: &Node, x: f64, y: f64) {
        let (Node { weight, percent, .. }, width) = (node, node.width());
        let mut details = format!("{weight:.0} {}, {percent:.2}%", self.unit);
        let (colour, share) = match self.change_max {
            Some(change_max) => {
                details += &format!("; {:+.2}%", node.change());
                (colour_of_change(node.change() / change_max), format!("{:+.1} %", node.change()))
            }
            None => (colour(frame.kind).into(), format!("{percent:.1} %")),
        };
        let label = frame.label();
        let full = format!("{label}, {share}");
        // A number that is cut would mislead.
        let text = match width {
            _ if width >= CHARACTER_WIDTH * full.len() as f64 => &full,
            LABEL_WIDTH_MIN.. => &label,
            _ => "",
        };
        let [name, full, text] = [&frame.name, &full, text].map(escaped);
        self.elements.push(format!(
            "<svg class=\"frame\" x=\"{x:.2}\" y=\"{y}\" width=\"{width:.2}\" height=\"{ROW}\" \
             data-label=\"{full}\"><title>{name} ({details})</title>\
             <rect width=\"100%\" height=\"100%\" fill=\"{colour}\"/>\
             <text x=\"3\" y=\"14\">{text}</text></svg>"
        ));
        self.height = self.height.max(y + ROW);

        let mut callees: Vec<_> = node.callees.iter().collect();
        callees.retain(|(_, callee)| callee.width() >= FRAME_WIDTH_MIN);
        callees.sort_by(|a, b| b.1.width().total_cmp(&a.1.width()));
        let mut x = x;
        for (frame, callee) in callees {
            self.frame(frame, callee, x, y + ROW);
            x += callee.width();
        }
    }

    fn finish(self) -> String {
        let (height, right) = (self.height + MARGIN, WIDTH - MARGIN);
        let (elements, script) = (self.elements.join("\n"), include_str!("svg.js"));
        format!(
            r##"<?xml version="1.0" encoding="UTF-8"?>
<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}"
 viewBox="0 0 {WIDTH} {height}">
<style>{STYLE}</style>
<rect width="100%" height="100%" fill="#fff"/>
<text id="search" x="{right}" y="24" class="note end"></text>
{elements}
<script><![CDATA[
{script}]]></script>
</svg>
"##
        )
    }
}

fn escaped(text: &str) -> String {
    // XML cannot contain most control characters.
    let text = text.replace(char::is_control, " ").replace('&', "&amp;");
    text.replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flame::graph;

    #[test]
    fn frames_have_the_colour_of_their_kind_and_a_label_that_fits() {
        let folded = "a;app::Tree::get;std::net::send;sendto_[k] 93\na;app::Codec::encode 6\na;z 1";
        let svg = graph(folded, Subject::OnCpu, "").expect("three stacks");
        for (name, kind, text) in [
            ("app::Tree::get", Kind::Program, "Tree::get, 93.0 %"),
            ("std::net::send", Kind::Runtime, "net::send, 93.0 %"),
            ("sendto", Kind::Kernel, "sendto, 93.0 %"),
            ("app::Codec::encode", Kind::Program, "Codec::encode"),
            ("z", Kind::Program, ""),
        ] {
            let title = format!("<title>{name} (");
            let frame = svg.lines().find(|line| line.contains(&title)).expect(name);
            assert!(frame.contains(colour(kind)), "{frame}");
            assert!(frame.ends_with(&format!(">{text}</text></svg>")), "{frame}");
            assert!(svg.contains(&format!(">{kind}</text>")), "no {kind} in the legend");
        }
    }
}
