//! Renews the tables of a Markdown page with the figures of a run. A table's head identifies it.

use crate::report::table;
use anyhow::{Context, Result};
use std::path::Path;
use std::{fmt, fs};

/// Displays as Markdown; as nothing if it has no rows.
#[derive(Debug)]
pub struct Table {
    head: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Self {
        let head = head.iter().map(ToString::to_string).collect();
        Self { head, rows: rows.into_iter().collect() }
    }

    /// Returns `page` with this table in place of the one that has its head, if there is one.
    pub fn replace_in(&self, page: &str) -> Option<String> {
        let is_head = |line: &&str| {
            let cells = line.trim_end().strip_prefix('|').and_then(|line| line.strip_suffix('|'));
            cells.is_some_and(|cells| cells.split('|').map(str::trim).eq(&self.head))
        };
        let lines: Vec<&str> = page.split_inclusive('\n').collect();
        let (before, rest) = lines.split_at(lines.iter().position(is_head)?);
        let after = rest.iter().copied().skip_while(|line| line.starts_with('|'));
        Some(format!("{}{self}{}", before.concat(), after.collect::<String>()))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.rows.is_empty() {
            return Ok(());
        }
        let head: Vec<&str> = self.head.iter().map(String::as_str).collect();
        f.write_str(&table(&head, &self.rows))
    }
}

/// Replaces those of `tables` that have rows and that the page has. Returns their number.
pub fn renew(path: &Path, tables: &[Table]) -> Result<usize> {
    let mut page =
        fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    let mut count = 0;
    for table in tables.iter().filter(|table| !table.rows.is_empty()) {
        if let Some(renewed) = table.replace_in(&page) {
            page = renewed;
            count += 1;
        }
    }
    fs::write(path, page).with_context(|| format!("writing {}", path.display()))?;
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_measured_tables_are_replaced() {
        let page = tempfile::NamedTempFile::new().unwrap();
        let kept = "# Title\n\n| | b | c |\n|---|---|---|\n| kept | 1 | 2 |\n\n";
        fs::write(&page, format!("{kept}| | b |\n|---|---|\n| x | 1 |\n| y | 2 |\n\nText\n"))
            .unwrap();
        let row = vec!["new".to_owned(), "3".to_owned()];
        let tables = [
            Table::new(&["", "b"], [row.clone()]),
            Table::new(&["", "b", "c"], []),
            Table::new(&["absent", "b"], [row]),
        ];
        assert_eq!(renew(page.path(), &tables).unwrap(), 1);
        assert_eq!(
            fs::read_to_string(&page).unwrap(),
            format!("{kept}|     |   b |\n| --- | --: |\n| new |   3 |\n\nText\n")
        );
    }
}
