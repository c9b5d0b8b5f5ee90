//! Tests of the runner itself: it passes a correct page and finds the errors in an incorrect one.

use crate::page::Page;
use crate::shape::same_shape;

const SAMPLE: &str = include_str!("sample.md");

/// What is wrong with the sample, in which `right` is replaced by `wrong`.
fn problem(right: &str, wrong: &str) -> String {
    assert!(SAMPLE.contains(right), "{right}");
    let page = Page::parse("sample.md", &SAMPLE.replace(right, wrong));
    page.and_then(|page| crate::follow(&page)).unwrap_err()
}

#[test]
fn a_page_that_is_right_passes() {
    let page = Page::parse("sample.md", SAMPLE).unwrap();
    let listed = crate::commands(&page);
    assert!(
        listed.contains("  left out, needs docker: docker compose up -d\n"),
        "{listed}"
    );
    assert_eq!(crate::follow(&page), Ok(()));
}

#[test]
fn a_page_that_is_wrong_fails() {
    for (right, wrong, expected) in [
        (
            "ringlock init --now",
            "ringlock initialise --now",
            "exited with 2, not with 0",
        ),
        (
            "# exits with 4",
            "# exits with 3",
            "exited with 4, not with 3",
        ),
        (
            "url = \"redis",
            "uri = \"redis",
            "sample.md:22: ringlock init --now",
        ),
        ("ttl = \"5s\"", "tll = \"5s\"", "sample.md:17: "),
        (
            "cluster initialized with",
            "cluster created with",
            "sample.md:22: the page shows",
        ),
        ("cd below", "exit 7", "it ended the shell: exit status: 7"),
        (
            "needs=docker",
            "needs=luck",
            "sample.md:46: `needs=luck` is none of",
        ),
        ("  true\ndone", "  true", "a shell does not understand `for"),
    ] {
        let problem = problem(right, wrong);
        assert!(problem.contains(expected), "{wrong}: {problem}");
    }
}

#[test]
fn only_what_varies_may_differ_from_what_is_shown() {
    let printed = "KEY  HOLDER  LEFT\na    web-1   2.8s\n\n2 locks\n";
    for shown in [
        "KEY HOLDER LEFT\na db-17 9s\n1 locks\n",
        "KEY …\na …\n…\n",
        "…\n2 locks\n",
    ] {
        assert!(same_shape(shown, printed), "{shown}");
    }
    for shown in [
        "",
        "KEY HOLDER LEFT\na web-1 2.8s\n",
        "KEY HOLDER LEFT\nb web-1 2.8s\n2 locks\n",
        "KEY HOLDER\n…\n",
        "…\n2 locks held\n",
        "…\n2 locks\nand 2 permits\n",
    ] {
        assert!(!same_shape(shown, printed), "{shown}");
    }
}
