//! Links in the documents, and references to the guide in messages, lead to sections that exist.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::process::Command;

use pulldown_cmark::{BrokenLink, Event, Options, Parser, Tag};

fn tracked_files(patterns: &[&str]) -> Vec<PathBuf> {
    let output = Command::new("git")
        .arg("ls-files")
        .args(patterns)
        .output()
        .unwrap();
    let names = String::from_utf8(output.stdout).unwrap();
    assert!(names.lines().count() > 5, "{names}");
    names.lines().map(PathBuf::from).collect()
}

/// Returns the anchor that Markdown renderers generate for a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading
        .trim_start_matches('#')
        .trim()
        .to_lowercase()
        .replace(' ', "-");
    anchor.retain(|char| char.is_alphanumeric() || "-_".contains(char));
    anchor
}

fn has_section(page: &Path, section: &str) -> bool {
    let text = read_to_string(page).unwrap_or_default();
    text.lines()
        .any(|line| line.starts_with('#') && anchor(line) == section)
}

fn leads_somewhere(page: &Path, link: &str) -> bool {
    let (file, section) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        file => page.with_file_name(file),
    };
    target.exists() && (section.is_empty() || has_section(&target, section))
}

#[test]
fn every_link_has_a_target() {
    let mut broken = Vec::new();
    // rustdoc checks the links of the pages in src/.
    for page in tracked_files(&["*.md", ":!src"]) {
        let text = read_to_string(&page).unwrap();
        // Outside the guide, brackets also cite tests.
        let undefined = |link: BrokenLink<'_>| {
            page.starts_with("docs/guide")
                .then(|| (link.reference.to_string().into(), "".into()))
        };
        for event in
            Parser::new_with_broken_link_callback(&text, Options::ENABLE_TABLES, Some(undefined))
        {
            if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event
                && !dest_url.contains("://")
                && !leads_somewhere(&page, &dest_url)
            {
                broken.push(format!("{}: {dest_url}", page.display()));
            }
        }
    }
    assert_eq!(broken, [""; 0]);
}

#[test]
fn the_crate_documentation_defines_every_link_of_the_guide() {
    let defined = read_to_string("src/guide/links.md").unwrap();
    for page in tracked_files(&["docs/guide"]) {
        let text = read_to_string(page).unwrap();
        for (label, _) in Parser::new(&text).reference_definitions().iter() {
            let definition = format!("[{label}]: crate::guide::{label}\n");
            assert!(defined.contains(&definition), "{definition}");
        }
    }
}

#[test]
fn messages_name_sections_of_the_guide() {
    let mut references = 0;
    for file in tracked_files(&["src/*.rs", "proto/src/*.rs"]) {
        let text = read_to_string(&file).unwrap();
        for (at, phrase) in text.match_indices("\\\" in the guide's ") {
            let heading = text[..at].rsplit('"').next().unwrap();
            let name = text[at + phrase.len()..].split(' ').next().unwrap();
            let page = format!("docs/guide/{}.md", name.to_lowercase());
            assert!(
                has_section(page.as_ref(), &anchor(heading)),
                "{file:?}: {heading}"
            );
            references += 1;
        }
    }
    assert!(references > 10, "{references}");
}
