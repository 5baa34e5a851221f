//! Tables with columns of fixed width.
//!
//! The widths are set before the first row, so a row can be printed as soon as it is known. A cell
//! that is too wide is not cut: it shifts the rest of its row.

use std::fmt::Display;

#[derive(Clone, Copy)]
enum Alignment {
    Left,
    Right,
}

#[derive(Clone, Copy)]
pub struct Column {
    heading: &'static str,
    alignment: Alignment,
    /// In characters.
    width: usize,
    /// The number of spaces between the previous column and this one.
    gap: usize,
}

impl Column {
    pub const fn left(heading: &'static str, width: usize) -> Self {
        Self { heading, alignment: Alignment::Left, width, gap: 1 }
    }

    pub const fn right(heading: &'static str, width: usize) -> Self {
        Self { heading, alignment: Alignment::Right, width, gap: 1 }
    }

    /// Creates a column without padding, for the end of a row.
    pub const fn last(heading: &'static str) -> Self {
        Self::left(heading, 0)
    }

    /// Sets the number of spaces before the column, which is otherwise 1.
    pub const fn gap(self, gap: usize) -> Self {
        Self { gap, ..self }
    }

    fn pad(&self, cell: &dyn Display) -> String {
        // Not every implementation of `Display` honours a width.
        let text = cell.to_string();
        match self.alignment {
            Alignment::Left => format!("{text:<width$}", width = self.width),
            Alignment::Right => format!("{text:>width$}", width = self.width),
        }
    }
}

/// The layout of a table. Its methods return lines without their end.
pub struct Table<const COLUMNS: usize>(pub [Column; COLUMNS]);

impl<const COLUMNS: usize> Table<COLUMNS> {
    /// Makes room for `cell` in the column with that heading. A log index needs it: a takeover
    /// gives it 16 digits.
    pub fn fitting(mut self, heading: &str, cell: impl Display) -> Self {
        let column = self.0.iter_mut().find(|column| column.heading == heading);
        let column = column.expect("the table has that heading");
        column.width = column.width.max(cell.to_string().chars().count());
        self
    }

    pub fn header(&self) -> String {
        self.row(self.0.each_ref().map(|column| &column.heading as &dyn Display))
    }

    pub fn row(&self, cells: [&dyn Display; COLUMNS]) -> String {
        self.partial_row(&cells)
    }

    /// Formats the first columns only.
    pub fn partial_row(&self, cells: &[&dyn Display]) -> String {
        debug_assert!(cells.len() <= COLUMNS);
        let mut line = String::new();
        for (index, (column, cell)) in self.0.iter().zip(cells).enumerate() {
            if index > 0 {
                line += &" ".repeat(column.gap);
            }
            line += &column.pad(cell);
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: Table<3> =
        Table([Column::left("node", 5), Column::right("µs", 4), Column::last("note").gap(2)]);

    #[test]
    fn headings_align_with_cells() {
        assert_eq!(TABLE.header(), "node    µs  note");
        assert_eq!(TABLE.row([&1, &25, &"up"]), "1       25  up");
        assert_eq!(TABLE.partial_row(&[&1]), "1    ");
    }

    #[test]
    fn column_grows_to_fit_a_cell_and_never_shrinks() {
        let table = TABLE.fitting("µs", 123_456).fitting("node", 1);
        assert_eq!(table.header(), "node      µs  note");
        assert_eq!(table.row([&1, &123_456, &"up"]), "1     123456  up");
    }

    #[test]
    fn wide_cell_shifts_its_row() {
        assert_eq!(TABLE.row([&1, &123_456, &"up"]), "1     123456  up");
    }
}
