//! Compares a command's output with the output that the page shows.

/// Stands for any lines, or at the end of a line for the rest of it.
const LEFT_OUT: &str = "…";

/// Line by line and word by word the same. Words with a digit in them may differ:
/// numbers, times, ids, addresses, versions.
pub(crate) fn same_shape(shown: &str, printed: &str) -> bool {
    let shown: Vec<&str> = lines(shown).collect();
    let printed: Vec<&str> = lines(printed).collect();
    same_lines(&shown, &printed)
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

fn same_lines(shown: &[&str], printed: &[&str]) -> bool {
    match shown {
        [] => printed.is_empty(),
        [LEFT_OUT, rest @ ..] => {
            (0..=printed.len()).any(|skipped| same_lines(rest, &printed[skipped..]))
        }
        [line, rest @ ..] => {
            let printed = printed.split_first();
            printed
                .is_some_and(|(first, others)| same_line(line, first) && same_lines(rest, others))
        }
    }
}

fn same_line(shown: &str, printed: &str) -> bool {
    let mut printed = printed.split_whitespace();
    for word in shown.split_whitespace() {
        if word == LEFT_OUT {
            return true;
        }
        if !printed.next().is_some_and(|other| same_word(word, other)) {
            return false;
        }
    }
    printed.next().is_none()
}

fn same_word(shown: &str, printed: &str) -> bool {
    let varies = |word: &str| word.contains(|letter: char| letter.is_ascii_digit());
    shown == printed || varies(shown) && varies(printed)
}
