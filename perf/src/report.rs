//! Markdown tables and number formats.

use std::io::IsTerminal;

/// Replaces the progress line, if standard error is a terminal.
pub fn progress(text: &str) {
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K{text}");
    }
}

/// Renders a table. The first column is left-aligned, the others right-aligned. Missing cells show
/// `-`.
pub fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain([head[column].chars().count(), 3]).max().unwrap_or(3)
    };
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    let head: Vec<String> = head.iter().map(ToString::to_string).collect();
    let rule = |column: usize| "-".repeat(widths[column] - 1) + if column == 0 { "-" } else { ":" };
    let rules = (0..head.len()).map(rule).collect();
    let mut text = String::new();
    for row in [head, rules].iter().chain(rows) {
        for (column, &width) in widths.iter().enumerate() {
            let cell = row.get(column).map_or("-", String::as_str);
            text += &if column == 0 {
                format!("| {cell:<width$} ")
            } else {
                format!("| {cell:>width$} ")
            };
        }
        text += "|\n";
    }
    text
}

/// Formats a number with two decimals below 10, one below 100, and none above.
pub fn number(value: f64) -> String {
    let digits = decimals(value);
    let text = format!("{value:.digits$}");
    if digits > 0 {
        return text;
    }
    grouped(&text)
}

/// Returns the value that a reader of [`number`] sees.
pub fn as_printed(value: f64) -> f64 {
    format!("{value:.*}", decimals(value)).parse().expect("it is a formatted number")
}

fn decimals(value: f64) -> usize {
    match value.abs() {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    }
}

/// Inserts thousands separators into an integer.
pub fn grouped(text: &str) -> String {
    let (sign, plain) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    let mut grouped = String::from(sign);
    for (index, digit) in plain.chars().enumerate() {
        if index > 0 && (plain.len() - index).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_readable() {
        for (value, text) in [
            (0.123, "0.12"),
            (12.34, "12.3"),
            (999.6, "1,000"),
            (1_234_567.0, "1,234,567"),
            (-4321.0, "-4,321"),
        ] {
            assert_eq!(number(value), text);
        }
    }

    #[test]
    fn columns_are_aligned() {
        let text = table(
            &["who", "ns"],
            &[vec!["a".into(), "1".into()], vec!["long name".into(), "10".into()]],
        );
        assert_eq!(
            text,
            "| who       |  ns |\n| --------- | --: |\n| a         |   1 |\n| long name |  10 |\n"
        );
    }
}
