// Run the chapters' doctests only when the features that they use are enabled.
#![cfg(any(
    not(doctest),
    all(feature = "metrics", feature = "redis-1", feature = "test-util")
))]
// The chapters are also read as plain Markdown, so each defines its links as file paths. For
// rustdoc, `links.md` overrides those: it is included first, and the first definition wins.
#![doc = include_str!("guide/links.md")]
#![doc = include_str!("../docs/guide/README.md")]

macro_rules! chapters {
    ($($name:ident)*) => {
        $(
            #[doc = include_str!("guide/links.md")]
            #[doc = include_str!(concat!("../docs/guide/", stringify!($name), ".md"))]
            pub mod $name {}
        )*

        #[cfg(test)]
        const PAGES: &[(&str, &str)] = &[
            ("README", include_str!("../docs/guide/README.md")),
            $((
                stringify!($name),
                include_str!(concat!("../docs/guide/", stringify!($name), ".md")),
            )),*
        ];
    };
}

chapters! {
    alternatives assumptions benchmarks compatibility concepts configuration elections fencing
    five_minutes kinds kubernetes locking membership migration observability one_server program
    retention servers
}

#[cfg(test)]
mod tests {
    use super::PAGES;

    /// Returns the text of a page without its code blocks.
    fn prose(page: &str) -> String {
        page.split("\n```").step_by(2).collect()
    }

    /// Returns the anchor that rustdoc and GitHub generate for a heading.
    fn anchor(heading: &str) -> String {
        let heading = heading.trim_start_matches('#').trim().to_lowercase();
        let chars = heading.chars().filter_map(|char| match char {
            ' ' => Some('-'),
            _ => (char.is_alphanumeric() || "-_".contains(char)).then_some(char),
        });
        chars.collect()
    }

    /// rustdoc checks only the link definitions in `links.md`. Read as plain Markdown, each
    /// page needs its own.
    #[test]
    fn links_work_in_the_repository_too() {
        let mut broken = Vec::new();
        for (name, page) in PAGES {
            let prose = prose(page);
            for (chapter, _) in PAGES {
                let link = if *chapter == "README" {
                    "guide"
                } else {
                    chapter
                };
                let definition = format!("\n[{link}]: {chapter}.md\n");
                let is_used = prose
                    .replace(&definition, "\n\n")
                    .contains(&format!("[{link}]"));
                if is_used != prose.contains(&definition) {
                    broken.push(format!("{name}: [{link}]"));
                }
            }
            let headings: Vec<String> = prose
                .lines()
                .filter(|line| line.starts_with('#'))
                .map(anchor)
                .collect();
            for link in prose.split("](#").skip(1) {
                let link = link.split(')').next().unwrap_or(link);
                if !headings.iter().any(|heading| heading == link) {
                    broken.push(format!("{name}: #{link}"));
                }
            }
        }
        assert_eq!(broken, [""; 0]);
    }
}
