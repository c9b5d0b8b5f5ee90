//! Fits text to the terminal by hiding table columns and wrapping lines.

use std::fmt;

use console::{Alignment, Term, measure_text_width, pad_str, style};

/// The column separator.
const GAP: &str = "  ";

/// The minimum width to which the last column is wrapped.
const MIN_WRAP_WIDTH: usize = 24;

/// The minimum width of a truncated cell. Shorter keys could not be told apart.
const MIN_TRUNCATED_WIDTH: usize = 12;

/// Returns the width of stdout, or `None` if it is not a terminal and lines should not be wrapped.
fn width() -> Option<usize> {
    let (_, columns) = Term::stdout().size_checked()?;
    Some(columns.into())
}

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

    /// Renders the table within `width` characters if possible. It tries, in order: wrapping the
    /// last column, hiding columns, truncating long cells further, and printing each row as a
    /// paragraph.
    fn fit(&self, width: usize) -> String {
        // Two such columns leave room for the others.
        let long = (width / 4).max(MIN_WRAP_WIDTH);
        self.shortened(long).fit_whole(width)
    }

    /// Returns a copy with long cells truncated to `max` characters.
    fn shortened(&self, max: usize) -> Self {
        let mut table = self.clone();
        for row in &mut table.rows {
            for (head, cell) in self.heads.iter().zip(row) {
                if self.truncated_columns.contains(&&**head) {
                    *cell = shortened(cell, max);
                }
            }
        }
        table
    }

    fn fit_whole(&self, width: usize) -> String {
        let heads = self
            .heads
            .len()
            .max(self.rows.iter().map(Vec::len).max().unwrap_or(0));
        let mut shown: Vec<usize> = (0..heads).collect();
        let mut missing = Vec::new();
        let mut spare = self.optional_columns.iter();
        loop {
            let widths: Vec<usize> = shown.iter().map(|&column| self.width_of(column)).collect();
            let Some((last, others)) = widths.split_last() else {
                return String::new();
            };
            let taken: usize = others.iter().map(|width| width + GAP.len()).sum();
            if taken + last.min(&MIN_WRAP_WIDTH) <= width || self.heads.is_empty() {
                let last = width.saturating_sub(taken).max(MIN_WRAP_WIDTH);
                let mut lines = self.lines(&shown, others, last);
                if !missing.is_empty() {
                    lines.push(format!(
                        "(hidden columns: {}; see -o json)",
                        missing.join(", ")
                    ));
                }
                return lines.join("\n");
            }
            let Some(name) = spare.next() else {
                return match self.room_for_long(&shown, &widths, width) {
                    Some(max) => self.shortened(max).fit_whole(width),
                    None => self.paragraphs(width),
                };
            };
            shown.retain(|&column| self.heads[column] != *name);
            missing.push(*name);
        }
    }

    /// Returns the width for long cells that leaves room for the other columns, or `None` if
    /// truncating does not help.
    fn room_for_long(&self, shown: &[usize], widths: &[usize], width: usize) -> Option<usize> {
        let columns = shown.iter().zip(widths);
        let (long, others): (Vec<_>, Vec<_>) = columns
            .partition(|(column, _)| self.truncated_columns.contains(&&*self.heads[**column]));
        let others: usize = others.iter().map(|(_, width)| *width + GAP.len()).sum();
        let room = width.checked_sub(others)?.checked_div(long.len())?;
        let max = room.checked_sub(GAP.len())?;
        let is_longer = long.iter().any(|(_, width)| **width > max);
        (max >= MIN_TRUNCATED_WIDTH && is_longer).then_some(max)
    }

    fn width_of(&self, column: usize) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(column));
        let cells = cells.chain(self.heads.get(column));
        cells
            .map(|cell| measure_text_width(cell))
            .max()
            .unwrap_or(0)
    }

    /// Renders the `shown` columns. `widths` covers all but the last column, which is wrapped to
    /// `last` characters.
    fn lines(&self, shown: &[usize], widths: &[usize], last: usize) -> Vec<String> {
        let heads = self
            .heads
            .iter()
            .map(|head| style(head.to_uppercase()).bold().to_string());
        let heads: Vec<String> = heads.collect();
        let heads = (!heads.is_empty()).then_some(&heads);
        let mut lines = Vec::new();
        for row in heads.into_iter().chain(&self.rows) {
            let cell = |column: usize| row.get(column).map_or("", String::as_str);
            let mut line = String::new();
            for (&column, &width) in shown.iter().zip(widths) {
                line += &pad_str(cell(column), width, Alignment::Left, None);
                line += GAP;
            }
            let indent = " ".repeat(measure_text_width(&line));
            let text = shown.last().map_or("", |&column| cell(column));
            line += &wrap(text, last).join(&format!("\n{indent}"));
            lines.push(line.trim_end().to_owned());
        }
        lines
    }

    /// Renders each row as a paragraph headed by its first cell.
    fn paragraphs(&self, width: usize) -> String {
        let paragraphs = self.rows.iter().map(|row| {
            let mut facts = Self::default();
            for (head, cell) in self.heads.iter().zip(row).skip(1) {
                facts.add_row([&format!("  {head}"), cell]);
            }
            let name = row.first().map_or("", String::as_str);
            format!("{}\n{}", style(name).bold(), facts.fit(width))
        });
        paragraphs.collect::<Vec<_>>().join("\n")
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fit(width().unwrap_or(usize::MAX)))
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
        assert_eq!(nodes().fit(usize::MAX), whole);
        let broken = "NODE  STATE    SIZE     FOUND\n\
                      a     serving  1234567  nothing that is worth a\n\
                      \x20                       word of it\n\
                      b     absent   1";
        assert_eq!(nodes().fit(50), broken);
        let without = "NODE  STATE    FOUND\n\
                       a     serving  nothing that is worth a\n\
                       \x20              word of it\n\
                       b     absent\n\
                       (hidden columns: size; see -o json)";
        assert_eq!(nodes().fit(40), without);
        let paragraphs = "a\n  state  serving\n  size   1234567\n\
                          \x20 found  nothing that is worth a\n\
                          \x20        word of it\n\
                          b\n  state  absent\n  size   1\n  found";
        assert_eq!(nodes().fit(30), paragraphs);
        assert_eq!(Table::default().fit(30), "");
    }

    #[test]
    fn lines_break_between_words_and_never_in_a_command() {
        let text = "short\n  node b is out: run `ringlock readmit --wait b` and wait";
        let expected = "short\n  node b is out: run\n    `ringlock readmit --wait b`\n    and wait";
        assert_eq!(folded(text, 32), expected);
        assert_eq!(folded(text, 100), text);
    }
}
