//! Clusters of nodes with short names.

use ringlock::{Init, Router, RouterBuilder};

/// The name of node `index`: one letter.
pub fn name(index: usize) -> String {
    char::from(b'a' + index as u8).to_string()
}

/// Moves a router into a cluster of its own on the same servers, so that it excludes no other
/// router. Control runs use this to show that they can detect an overlap.
pub fn isolate(builder: RouterBuilder, index: usize) -> RouterBuilder {
    builder.configure(|config| {
        config.router.namespace = format!("control-{index}");
        config.router.key_prefix = format!("control-{index}:");
    })
}

/// Returns a builder for nodes `a`, `b`, … at `urls` that initializes the cluster immediately.
pub fn builder(urls: impl IntoIterator<Item = String>) -> RouterBuilder {
    let nodes = urls.into_iter().enumerate();
    nodes.fold(
        Router::builder().init(Init::Now),
        |builder, (index, url)| builder.node(name(index), url),
    )
}
