//! SVG plots: bars, time series, and trends across runs.

use crate::report::number;
use std::fmt::Write;

const WIDTH: f64 = 720.0;
const COLORS: [&str; 6] = ["#3b6ea5", "#c8553d", "#588157", "#8e6c8a", "#d4a017", "#4a4e69"];

/// Escapes text for XML and HTML.
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Draws one horizontal bar per value.
pub fn bars(title: &str, unit: &str, values: &[(String, f64)]) -> String {
    const ROW: f64 = 22.0;
    const LABEL: f64 = 230.0;
    const FIGURE: f64 = 110.0;
    let most = values.iter().map(|(_, value)| *value).fold(f64::MIN_POSITIVE, f64::max);
    let height = 34.0 + ROW * values.len() as f64;
    let mut svg = start(title, &format!("{title}, {unit}"), WIDTH, height);
    for (row, (label, value)) in values.iter().enumerate() {
        let y = 30.0 + ROW * row as f64;
        let length = (WIDTH - LABEL - FIGURE) * value / most;
        // Writing to a string cannot fail.
        let _ = write!(
            svg,
            "<text x='{}' y='{}' text-anchor='end'>{}</text><rect x='{LABEL}' y='{y}' \
             width='{length:.1}' height='16' fill='{}'/><text x='{:.1}' y='{}'>{}</text>",
            LABEL - 8.0,
            y + 12.5,
            escaped(label),
            COLORS[0],
            LABEL + length + 6.0,
            y + 12.5,
            number(*value)
        );
    }
    svg + "</svg>\n"
}

/// Draws one line per series. A series has one value per second.
pub fn lines(title: &str, unit: &str, series: &[(String, Vec<f64>)]) -> String {
    lines_over(title, &format!("{title}, {unit}, by second"), &[], series)
}

/// A name, and its values.
pub type Series = (String, Vec<f64>);

/// Draws one chart below the other. Each has a title, and series with a value for each of `steps`.
pub fn panels(title: &str, steps: &[String], charts: &[(String, Vec<Series>)]) -> String {
    let (mut body, mut top) = (String::new(), 30.0);
    for (heading, series) in charts {
        let chart = lines_over(heading, heading, steps, series);
        let _ = write!(body, "<g transform='translate(0 {top})'>{chart}</g>");
        top += height_of_lines(series.len(), steps) + 16.0;
    }
    start(title, title, WIDTH, top) + &body + "</svg>\n"
}

const LINES_HEIGHT: f64 = 220.0;
const ROW_HEIGHT: f64 = 18.0;

fn height_of_lines(series: usize, steps: &[String]) -> f64 {
    LINES_HEIGHT + 40.0 + ROW_HEIGHT * (series + usize::from(!steps.is_empty())) as f64
}

/// `steps` label the horizontal axis, unless there are none.
fn lines_over(
    title: &str,
    heading: &str,
    steps: &[String],
    series: &[(String, Vec<f64>)],
) -> String {
    const LEFT: f64 = 70.0;
    let most =
        series.iter().flat_map(|(_, values)| values).copied().fold(f64::MIN_POSITIVE, f64::max);
    let longest = series.iter().map(|(_, values)| values.len()).max().unwrap_or(0).max(2);
    let mut svg = start(title, heading, WIDTH, height_of_lines(series.len(), steps));
    let x = |index: usize| LEFT + (WIDTH - LEFT - 10.0) * index as f64 / (longest - 1) as f64;
    let y = |value: f64| 30.0 + LINES_HEIGHT * (1.0 - value / most);
    for (index, step) in steps.iter().enumerate() {
        let (x, y, step) = (x(index), y(0.0) + 16.0, escaped(step));
        let _ = write!(svg, "<text x='{x:.1}' y='{y}' text-anchor='middle'>{step}</text>");
    }
    for share in [0.0, 0.5, 1.0] {
        let at = y(most * share);
        let _ = write!(
            svg,
            "<line x1='{LEFT}' x2='{WIDTH}' y1='{at:.1}' y2='{at:.1}' stroke='#ddd'/><text x='{}' \
             y='{:.1}' text-anchor='end'>{}</text>",
            LEFT - 6.0,
            at + 4.0,
            number(most * share)
        );
    }
    for (row, (label, values)) in series.iter().enumerate() {
        let points: Vec<String> = values
            .iter()
            .enumerate()
            .map(|(index, value)| format!("{:.1},{:.1}", x(index), y(*value)))
            .collect();
        let color = COLORS[row % COLORS.len()];
        let legend = height_of_lines(row, steps) + 12.0;
        let _ = write!(
            svg,
            "<polyline points='{}' fill='none' stroke='{color}' stroke-width='2'/><rect x='{LEFT}' \
             y='{}' width='12' height='12' fill='{color}'/><text x='{}' y='{legend}'>{}</text>",
            points.join(" "),
            legend - 10.0,
            LEFT + 18.0,
            escaped(label)
        );
    }
    svg + "</svg>\n"
}

fn start(title: &str, heading: &str, width: f64, height: f64) -> String {
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 \
         {width} {height}' font-family='sans-serif' font-size='12' role='img' aria-label='{0}'>\
         <rect width='100%' height='100%' fill='#fff'/><text x='0' y='16' \
         font-weight='bold'>{1}</text>",
        escaped(title),
        escaped(heading)
    )
}

/// The values of a figure across runs.
#[derive(Debug, Clone, PartialEq)]
pub struct Trend {
    pub label: String,
    /// Such as `x etcd`.
    pub unit: String,
    pub values: Vec<Option<f64>>,
}

/// Draws one sparkline per figure, each with its own scale.
pub fn trends(title: &str, runs: &[String], trends: &[Trend]) -> String {
    const ROW: f64 = 34.0;
    const LEFT: f64 = 390.0;
    const RIGHT: f64 = 660.0;
    const TOP: f64 = 44.0;
    const TRENDS_WIDTH: f64 = 960.0;
    let height = TOP + ROW * trends.len() as f64 + 6.0;
    let mut svg = start(title, title, TRENDS_WIDTH, height);
    let x = |run: usize| LEFT + (RIGHT - LEFT) * (run as f64 + 0.5) / runs.len().max(1) as f64;
    for (run, name) in runs.iter().enumerate() {
        // At most five labels fit. The latest run always has one.
        if (runs.len() - 1 - run).is_multiple_of(runs.len().div_ceil(5)) {
            let _ = write!(
                svg,
                "<text x='{:.1}' y='36' text-anchor='middle' fill='#777' font-size='10'>{}</text>",
                x(run),
                escaped(name)
            );
        }
    }
    for (row, trend) in trends.iter().enumerate() {
        let bottom = TOP + ROW * (row + 1) as f64 - 6.0;
        let most = trend.values.iter().flatten().copied().fold(f64::MIN_POSITIVE, f64::max);
        let y = |value: f64| bottom - (ROW - 12.0) * value.max(0.0) / most;
        let color = COLORS[0];
        let points: Vec<(f64, f64)> = trend
            .values
            .iter()
            .enumerate()
            .filter_map(|(run, value)| Some((x(run), y((*value)?))))
            .collect();
        let line: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        let latest =
            trend.values.iter().flatten().next_back().map_or(String::new(), |value| number(*value));
        let middle = bottom - 6.0;
        let _ = write!(
            svg,
            "<text x='{:.1}' y='{middle:.1}' text-anchor='end'>{}</text><line x1='{LEFT}' \
             x2='{RIGHT}' y1='{bottom:.1}' y2='{bottom:.1}' stroke='#ddd'/>\
             <polyline points='{}' fill='none' stroke='{color}' stroke-width='2'/><text x='{:.1}' \
             y='{middle:.1}' fill='{color}' font-weight='bold'>{latest}</text><text x='{:.1}' \
             y='{middle:.1}' fill='#555'>{}</text>",
            LEFT - 10.0,
            escaped(&trend.label),
            line.join(" "),
            RIGHT + 10.0,
            RIGHT + 80.0,
            escaped(&trend.unit),
        );
        for (x, y) in points {
            let _ = write!(svg, "<circle cx='{x:.1}' cy='{y:.1}' r='3' fill='{color}'/>");
        }
    }
    svg + "</svg>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plots_have_every_label_and_the_longest_bar_is_the_largest_value() {
        let svg = bars("rates", "1/s", &[("a<b".into(), 50.0), ("c".into(), 100.0)]);
        assert!(
            svg.contains("a&lt;b")
                && svg.contains("width='190.0'")
                && svg.contains("width='380.0'"),
            "{svg}"
        );
        let svg = lines("load", "1/s", &[("one".into(), vec![1.0, 2.0]), ("two".into(), vec![])]);
        assert!(
            svg.contains(">one<") && svg.contains(">two<") && svg.matches("polyline").count() == 2,
            "{svg}"
        );
        assert!(
            lines("none", "", &[]).ends_with("</svg>\n")
                && bars("none", "", &[]).ends_with("</svg>\n")
        );
    }
}
