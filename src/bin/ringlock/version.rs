//! The output of `--version`.

use std::sync::LazyLock;

/// The version, the features and, if `RINGLOCK_COMMIT` was set when the program
/// was built, the commit. A build script that asks git would make the program
/// depend on more than its sources.
pub(crate) static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    let optional = [
        ("metrics", cfg!(feature = "metrics")),
        ("tls", cfg!(feature = "tls")),
    ];
    let mut features = vec!["cli", "redis"];
    let present = optional.iter().filter(|(_, is_present)| *is_present);
    features.extend(present.map(|(name, _)| name));
    let version = env!("CARGO_PKG_VERSION");
    let mut text = format!("{version}\nfeatures: {}", features.join(", "));
    if let Some(commit) = option_env!("RINGLOCK_COMMIT") {
        text += &format!("\ncommit: {commit}");
    }
    text
});
