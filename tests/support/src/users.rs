//! The users of a server, as the guide's Deployment page defines them.

/// The password of the least-privileged user.
pub(crate) const RESTRICTED_PASSWORD: &str = "least";

/// The password of the default user.
pub(crate) const DEFAULT_PASSWORD: &str = "default";

/// Returns the server arguments that define the guide's user, without the optional [`queue_rights`].
pub fn least_user(password: &str) -> Vec<String> {
    let rules = guides_rules().remove(0);
    let optional = queue_rights();
    let words = rules.into_iter().filter(|rule| !optional.contains(rule));
    let words = words.map(|word| word.replace("PASSWORD", password));
    std::iter::once("--user".into()).chain(words).collect()
}

/// The permissions that the guide adds for operators.
pub fn operators_rights() -> Vec<String> {
    guides_rules().remove(1).split_off(1)
}

/// The permissions that the guide adds where leases are retained.
pub fn retention_rights() -> Vec<String> {
    rights_for("retain")
}

/// Returns the permissions that the guide adds for wait queues.
pub fn queue_rights() -> Vec<String> {
    rights_for("wait")
}

/// The permissions that the guide adds where readers share keys.
pub fn sharing_rights() -> Vec<String> {
    rights_for("shared_leases")
}

/// The permissions that the guide adds for a setting.
fn rights_for(setting: &str) -> Vec<String> {
    let guide = include_str!("../../../docs/guide/reference.md");
    let mut lines = guide.lines();
    let start = format!("| `{setting}` | `ACL SETUSER ringlock ");
    let line = lines.find_map(|line| line.strip_prefix(&*start));
    let rules = line
        .and_then(|line| line.strip_suffix("` |"))
        .expect("the guide's row");
    rules
        .split(' ')
        .map(|rule| rule.replace('\\', ""))
        .collect()
}

/// Returns the guide's ACL lines, each starting at the user name.
fn guides_rules() -> Vec<Vec<String>> {
    let guide = include_str!("../../../docs/guide/reference.md");
    let lines = guide.lines();
    lines
        .filter_map(|line| line.strip_prefix("ACL SETUSER "))
        .map(|rules| rules.split(' ').map(Into::into).collect())
        .collect()
}

/// Whether the whole test run uses the least-privileged user (`RINGLOCK_TEST_USER=least`).
pub(crate) fn is_least() -> bool {
    match std::env::var("RINGLOCK_TEST_USER").as_deref() {
        Err(_) | Ok("") => false,
        Ok("least") => true,
        Ok(other) => panic!("RINGLOCK_TEST_USER is {other:?}, and may be \"least\""),
    }
}
