//! Fits text to the terminal by hiding table columns and wrapping lines.

use std::fmt;

use comfy_table::{ColumnConstraint, ContentArrangement, Width, presets};
use console::{Term, measure_text_width, style};

/// The column separator.
const GAP: &str = "  ";

/// The least width to which a cell is truncated, and that the last column needs.
const MIN_CELL_WIDTH: u16 = 24;

/// A table with column headers, fitted to the terminal width.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    heads: Vec<String>,
    /// The headers of the columns to hide on a narrow terminal, least important first.
    optional_columns: &'static [&'static str],
    /// The headers of the columns that may be truncated.
    truncated_columns: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

/// Creates a table with these column headers.
pub(crate) fn table<H: Into<String>>(heads: impl IntoIterator<Item = H>) -> Table {
    Table {
        heads: heads.into_iter().map(Into::into).collect(),
        ..Table::default()
    }
}

impl Table {
    /// Sets the columns to hide on a narrow terminal, least important first.
    pub(crate) fn optional_columns(self, optional_columns: &'static [&'static str]) -> Self {
        Self {
            optional_columns,
            ..self
        }
    }

    /// Sets the columns of unbounded length, which are truncated in the middle on a terminal.
    pub(crate) fn truncated_columns(self, truncated_columns: &'static [&'static str]) -> Self {
        Self {
            truncated_columns,
            ..self
        }
    }

    pub(crate) fn add_row<C: Into<String>>(&mut self, cells: impl IntoIterator<Item = C>) {
        self.rows.push(cells.into_iter().map(Into::into).collect());
    }

    /// Renders the table within the `width` of a terminal, if there is one.
    fn fit(&self, width: Option<u16>) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).force_no_tty();
        if !self.heads.is_empty() {
            table.set_header((self.heads.iter()).map(|it| style(it.to_uppercase()).bold()));
        }
        // Two truncated columns leave room for the others.
        let longest = width.map(|it| usize::from(MIN_CELL_WIDTH.max(it / 4)));
        let cell = |(column, text): (usize, &String)| match (self.heads.get(column), longest) {
            (Some(head), Some(max)) if self.truncated_columns.contains(&&**head) => {
                shortened(text, max)
            }
            _ => text.clone(),
        };
        for row in &self.rows {
            table.add_row(row.iter().enumerate().map(cell));
        }
        table
            .column_iter_mut()
            .for_each(|it| _ = it.set_padding((0, GAP.len() as u16)));
        let Some(width) = width else {
            return table.trim_fmt();
        };
        let mut widths = table.column_max_content_widths();
        widths
            .last_mut()
            .into_iter()
            .for_each(|it| *it = MIN_CELL_WIDTH.min(*it));
        // Only the last column is wrapped, so that no name or address is split.
        let least = widths.iter().map(|&it| it.saturating_add(GAP.len() as u16));
        table.set_constraints(least.map(|it| ColumnConstraint::LowerBoundary(Width::Fixed(it))));
        let mut hidden = Vec::new();
        for name in self.optional_columns {
            let needed = widths
                .iter()
                .filter(|it| **it > 0)
                .map(|&it| usize::from(it) + GAP.len());
            let index = self.heads.iter().position(|it| it == name);
            if needed.sum::<usize>() > width.into()
                && let Some(column) = index.and_then(|it| table.column_mut(it))
            {
                widths[column.set_constraint(ColumnConstraint::Hidden).index] = 0;
                hidden.push(*name);
            }
        }
        table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(width);
        match hidden.join(", ") {
            names if names.is_empty() => table.trim_fmt(),
            names => format!(
                "{}\n(hidden columns: {names}; see -o json)",
                table.trim_fmt()
            ),
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fit(Term::stdout().size_checked().map(|(_, columns)| columns)))
    }
}

/// Truncates `text` in the middle to `width` columns. The end is kept because keys often share a
/// prefix.
pub(crate) fn shortened(text: &str, width: usize) -> String {
    if measure_text_width(text) <= width {
        return text.into();
    }
    let room = width.saturating_sub(1);
    let part = |chars: &mut dyn Iterator<Item = char>, room: usize| {
        let mut taken = 0;
        let fits = |char: &char| {
            taken += measure_text_width(char.encode_utf8(&mut [0; 4]));
            taken <= room
        };
        chars.take_while(fits).collect::<String>()
    };
    let head = part(&mut text.chars(), room.div_ceil(2));
    let tail = part(&mut text.chars().rev(), room / 2);
    format!("{head}…{}", tail.chars().rev().collect::<String>())
}

/// Word-wraps `text` to the width of `term`.
pub(crate) fn fold(text: &str, term: &Term) -> String {
    match term.size_checked() {
        Some((_, columns)) => folded(text, columns.into()),
        None => text.into(),
    }
}

fn folded(text: &str, width: usize) -> String {
    let lines = text.lines().map(|line| {
        if measure_text_width(line) <= width {
            return line.to_owned();
        }
        let words = line.trim_start();
        let indent = " ".repeat(line.len() - words.len());
        let broken = wrap(words, width.saturating_sub(indent.len() + GAP.len()));
        format!("{indent}{}", broken.join(&format!("\n{indent}{GAP}")))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Breaks a line between words. A command in backticks counts as one word, so
/// that it can be copied.
pub(crate) fn wrap(line: &str, width: usize) -> Vec<String> {
    let mut is_command = false;
    let words = line.split(|char| {
        is_command ^= char == '`';
        char == ' ' && !is_command
    });
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(last) if measure_text_width(last) + 1 + measure_text_width(word) <= width => {
                last.push(' ');
                last.push_str(word);
            }
            _ => lines.push(word.into()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> Table {
        let mut nodes = table(["node", "state", "size", "found"]).optional_columns(&["size"]);
        nodes.add_row([
            "a",
            "serving",
            "1234567",
            "nothing that is worth a word of it",
        ]);
        nodes.add_row(["b", "absent", "1", ""]);
        nodes
    }

    #[test]
    fn a_table_gets_narrower_with_its_terminal() {
        let whole = "NODE  STATE    SIZE     FOUND\n\
                     a     serving  1234567  nothing that is worth a word of it\n\
                     b     absent   1";
        assert_eq!(nodes().fit(None), whole);
        let broken = "NODE  STATE    SIZE     FOUND\n\
                      a     serving  1234567  nothing that is worth a\n\
                      \x20                       word of it\n\
                      b     absent   1";
        assert_eq!(nodes().fit(Some(50)), broken);
        let without = "NODE  STATE    FOUND\n\
                       a     serving  nothing that is worth a\n\
                       \x20              word of it\n\
                       b     absent\n\
                       (hidden columns: size; see -o json)";
        assert_eq!(nodes().fit(Some(42)), without);
        assert!(
            nodes()
                .fit(Some(10))
                .contains("a     serving  nothing that is worth a\n")
        );
        assert_eq!(Table::default().fit(Some(30)), "");
    }

    #[test]
    fn lines_break_between_words_and_never_in_a_command() {
        let text = "short\n  node b is out: run `ringlock readmit --wait b` and wait";
        let expected = "short\n  node b is out: run\n    `ringlock readmit --wait b`\n    and wait";
        assert_eq!(folded(text, 32), expected);
        assert_eq!(folded(text, 100), text);
    }
}
