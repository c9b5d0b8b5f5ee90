// Run the pages' doctests only when the features that they use are enabled.
#![cfg(any(
    not(doctest),
    all(feature = "metrics", feature = "redis-1", feature = "test-util")
))]
// The pages are also read as plain Markdown, so each defines its links as file paths. For
// rustdoc, `links.md` overrides those: it is included first, and the first definition wins.
#![doc = include_str!("guide/links.md")]
#![doc = include_str!("../docs/guide/README.md")]

macro_rules! pages {
    ($($name:ident)*) => {$(
        #[doc = include_str!("guide/links.md")]
        #[doc = include_str!(concat!("../docs/guide/", stringify!($name), ".md"))]
        pub mod $name {}
    )*};
}

pages! {
    getting_started locking many_keys fencing guarantees deployment operations reference performance migration
}
