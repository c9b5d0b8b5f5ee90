//! The query of a node's URL.

/// Returns true if a query parameter is meant for other clients, such as a timeout, and can be
/// ignored. Parameters that may carry credentials or select the data must not be ignored.
fn is_ignorable(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let chooses = ["protocol", "tag", "db", "database"].contains(&&*name);
    let mut logins = ["user", "pass", "auth", "login", "secret", "token"].iter();
    !chooses && !logins.any(|login| name.contains(login))
}

/// Returns true for the names by which other clients switch TLS on, such as `ssl` and `useTLS`.
fn is_tls_switch(name: &str) -> bool {
    let name = name
        .replace(['_', '-', '.'], "")
        .to_ascii_lowercase()
        .replace("ssl", "tls");
    [
        "tls",
        "usetls",
        "enabletls",
        "tlsenabled",
        "tlsmode",
        "secure",
    ]
    .contains(&&*name)
}

/// Returns true if a query parameter of `url` asks for TLS. No parameter switches TLS off.
pub(crate) fn asks_for_tls(url: &str) -> bool {
    let (_, query) = url.split_once('?').unwrap_or_default();
    query.split(['&', ';', '?']).any(|field| {
        let (name, value) = field.split_once('=').unwrap_or((field, "true"));
        // Any other value counts as a request, because a wrong guess must not expose the password.
        let mut off = ["", "0", "false", "no", "off", "none", "disable", "disabled"].iter();
        is_tls_switch(name) && !off.any(|off| value.eq_ignore_ascii_case(off))
    })
}

/// Returns the names of the query parameters that ringlock ignores in a valid URL.
pub(crate) fn ignored_fields(url: &str) -> Vec<&str> {
    let (_, query) = url.split_once('?').unwrap_or_default();
    let names = query.split('&').filter_map(|field| field.split('=').next());
    names
        .filter(|name| is_word(name) && is_ignorable(name) && !is_tls_switch(name))
        .collect()
}

/// The fields of a query, by name.
pub(super) struct Fields<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Fields<'a> {
    /// Parses a query. Rejects any parameter that is neither `known` nor safe to ignore.
    pub(super) fn parse(query: &'a str, known: &[&str], help: &str) -> Result<Self, String> {
        let mut fields = Vec::new();
        for field in query.split('&').filter(|field| !field.is_empty()) {
            let (name, value) = field.split_once('=').unwrap_or((field, ""));
            if name
                .replace(['_', '-'], "")
                .eq_ignore_ascii_case("ondataloss")
            {
                return Err("has a cluster-wide setting: write on_data_loss under [router] or in the builder; only a URL that is given in place of a configuration may end in ?on_data_loss=continue".into());
            }
            if is_ignorable(name) {
                continue;
            }
            if !known.contains(&name) {
                return Err(format!(
                    "has a query (?…) with a login or database that belongs elsewhere in it, as in redis://user:password@host/3: {help}"
                ));
            }
            if fields.iter().any(|(other, _)| *other == name) {
                return Err(format!("has {name} twice: {help}"));
            }
            fields.push((name, value));
        }
        Ok(Self(fields))
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        let found = self.0.iter().find(|(own, _)| *own == name);
        found.map(|(_, value)| *value)
    }
}

/// Validates the `protocol` parameter, which is accepted for compatibility with other clients.
/// ringlock chooses the protocol itself.
pub(super) fn check_protocol(fields: &Fields<'_>) -> Result<(), String> {
    match fields.get("protocol") {
        None | Some("2" | "resp2" | "3" | "resp3") => Ok(()),
        Some(_) => Err("has a protocol that is neither resp2 nor resp3".into()),
    }
}

/// Returns true if `text` is non-empty and has no character that is special in a URL or hash tag.
pub(super) fn is_word(text: &str) -> bool {
    let is_part = |char: char| char.is_ascii_alphanumeric() || "._-".contains(char);
    !text.is_empty() && text.chars().all(is_part)
}
