//! Tests the README and the guide. Each command runs verbatim on the servers that the page starts,
//! and its exit status and output must match the page.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on fails, and tells which commands it ran"
)]

mod links;
mod page;
mod readme;
mod recipes;
mod runner;
mod session;
mod shape;

use std::path::{Path, PathBuf};

use page::Page;
use session::Session;

/// Follows the page with the program that the tests build.
fn follow(page: &Page) -> Result<(), String> {
    let session = Session::new().unwrap();
    let program = session.programs().join("ringlock");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_ringlock"), program).unwrap();
    session.follow(page)
}

/// The commands of the page, with those that are left out behind the others.
fn commands(page: &Page) -> String {
    let (run, left_out): (Vec<_>, Vec<_>) = page.blocks().partition(|block| block.needs.is_none());
    let mut list = String::new();
    for block in run {
        for command in &block.commands {
            list += &format!("  {}\n", command.text.replace('\n', "\n  "));
        }
    }
    for block in left_out {
        let need = block.needs.as_deref().unwrap_or_default();
        for command in &block.commands {
            list += &format!("  left out, needs {need}: {}\n", command.text);
        }
    }
    list
}

/// `RINGLOCK_PAGE` names one chapter, such as `operations`; otherwise all are
/// followed, at the same time.
#[test]
fn the_guide_is_followed_word_by_word() {
    let guide = Path::new("docs/guide");
    let only = std::env::var("RINGLOCK_PAGE");
    let chapters: Vec<PathBuf> = match only {
        Ok(name) => vec![guide.join(name).with_extension("md")],
        Err(_) => {
            let files = std::fs::read_dir(guide).unwrap();
            files.map(|file| file.unwrap().path()).collect()
        }
    };
    let problems: Vec<String> = std::thread::scope(|scope| {
        let runs: Vec<_> = chapters
            .iter()
            .map(|chapter| {
                scope.spawn(move || {
                    let page = Page::read(chapter)?;
                    if page.blocks().next().is_none() {
                        return Ok(());
                    }
                    let result = follow(&page);
                    println!("{}:\n{}", page.name, commands(&page));
                    result
                })
            })
            .collect();
        runs.into_iter()
            .filter_map(|run| run.join().unwrap().err())
            .collect()
    });
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// [`shape`] lets any number differ from the real output, so nothing else would notice a falling token.
#[test]
fn the_tokens_in_a_pages_sample_outputs_rise() {
    let guide = std::fs::read_dir("docs/guide").unwrap();
    let mut compared = 0;
    for path in guide
        .map(|it| it.unwrap().path())
        .chain(["README.md".into()])
    {
        let page = Page::read(&path).unwrap();
        let outputs = page.blocks().filter_map(|it| it.shown.as_deref());
        let numbers = outputs.flat_map(|it| it.split(|letter: char| !letter.is_ascii_digit()));
        let tokens = Vec::from_iter(numbers.filter(|it| it.len() == "4707329158204417001".len()));
        assert!(
            tokens.is_sorted_by(|a, b| a < b),
            "{}: {tokens:?}",
            page.name
        );
        compared += tokens.len().saturating_sub(1);
    }
    assert!(compared > 0, "no page shows two tokens");
}
