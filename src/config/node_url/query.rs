//! The query of a node's URL.

/// Returns true if a query parameter is meant for other clients, such as a timeout, and can be
/// ignored. Parameters that may carry credentials or select the data must not be ignored.
fn is_ignorable(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let chooses = ["protocol", "tag", "db", "database"].contains(&&*name);
    let mut logins = ["user", "pass", "auth", "login", "secret", "token"].iter();
    !chooses && !logins.any(|login| name.contains(login))
}

/// Returns `name` in lowercase and without separators, with `tls` for `ssl` and `db` for `database`. Of
/// a nested name such as `parameters[database]`, only the last part counts.
fn normalize(name: &str) -> String {
    let name = percent_encoding::percent_decode_str(name).decode_utf8_lossy();
    let name = name.rsplit('[').next().unwrap_or_default();
    let name = name.replace(['_', '-', '.', ']'], "").to_ascii_lowercase();
    name.replace("ssl", "tls").replace("database", "db")
}

/// Returns the parameters of `url`, with the separators of any client.
fn parameters(url: &str) -> impl Iterator<Item = (&str, &str)> {
    let (_, query) = url.split_once('?').unwrap_or_default();
    query
        .split(['&', ';', '?'])
        .map(|field| field.split_once('=').unwrap_or((field, "true")))
}

/// Returns true for the names by which other clients switch TLS on, such as `ssl` and `useTLS`.
fn is_tls_switch(name: &str) -> bool {
    [
        "tls",
        "usetls",
        "enabletls",
        "tlsenable",
        "tlsenabled",
        "tlsmode",
        "secure",
    ]
    .contains(&&*normalize(name))
}

/// Returns true for a parameter such as Laravel's `scheme=tls`.
fn is_tls_scheme(name: &str, value: &str) -> bool {
    let value = normalize(value);
    ["scheme", "transport"].contains(&&*normalize(name))
        && ["tls", "rediss", "valkeys"]
            .iter()
            .any(|it| value.starts_with(it))
}

/// Returns true for the names by which other clients select a database, such as Symfony's `dbindex`.
fn is_database(name: &str) -> bool {
    [
        "db",
        "dbindex",
        "dbid",
        "dbnum",
        "dbnumber",
        "defaultdb",
        "redisdb",
        "select",
        "selectdb",
    ]
    .contains(&&*normalize(name))
}

/// Returns true if an ignored parameter of this name may be about TLS or the database.
pub(crate) fn may_concern_safety(name: &str) -> bool {
    let name = normalize(name);
    name.starts_with("db")
        || name.ends_with("db")
        || ["tls", "cert", "verify", "crypt", "cafile"]
            .iter()
            .any(|it| name.contains(it))
}

/// Returns true if a query parameter of `url` asks for TLS. No parameter switches TLS off.
pub(crate) fn asks_for_tls(url: &str) -> bool {
    parameters(url).any(|(name, value)| {
        // Any other value counts as a request, because a wrong guess must not expose the password.
        let mut off = ["", "0", "false", "no", "off", "none", "disable", "disabled"].iter();
        is_tls_switch(name) && !off.any(|off| value.eq_ignore_ascii_case(off))
            || is_tls_scheme(name, value)
    })
}

/// Refuses a parameter that makes another client use a database other than `own`. Earlier releases ignored
/// it, so honoring it would move an upgraded service away from its locks.
pub(super) fn check_database(url: &str, own: u64) -> Result<(), String> {
    let differs = |&(name, value): &(&str, &str)| {
        is_database(name) && !value.is_empty() && value.parse() != Ok(own)
    };
    parameters(url).find(differs).map_or(Ok(()), |(name, _)| Err(format!(
        "has the parameter {name}, but ringlock would use database {own}: remove the parameter if running processes lock there, and otherwise name the database as in redis://host/3"
    )))
}

/// Returns the names of the query parameters that ringlock ignores in a valid URL.
pub(crate) fn ignored_fields(url: &str) -> Vec<&str> {
    let is_used =
        |name, value| is_tls_switch(name) || is_tls_scheme(name, value) || is_database(name);
    // These names are logged, so only `&` separates them: a password may contain a `;` or `?`.
    let (_, query) = url.split_once('?').unwrap_or_default();
    let ignored = query
        .split('&')
        .map(|field| field.split_once('=').unwrap_or((field, "")))
        .filter(|&(name, value)| is_ignorable(name) && !is_used(name, value));
    // PHP clients nest their options, as in `ssl[cafile]`.
    ignored
        .filter_map(|(name, _)| name.split(['[', '%']).next())
        .filter(|name| is_word(name))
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
            if name == "on_data_loss" {
                return Err("has a cluster-wide setting: write on_data_loss under [router] or in the builder; only a URL that is given in place of a configuration may end in ?on_data_loss=continue".into());
            }
            if name
                .replace(['_', '-'], "")
                .eq_ignore_ascii_case("ondataloss")
            {
                return Err(format!(
                    "has the misspelled parameter {name}: write on_data_loss"
                ));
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

#[cfg(test)]
mod tests {
    #[test]
    fn no_part_of_a_password_is_an_ignored_parameter() {
        assert_eq!(
            super::ignored_fields("unix:///s?pass=one;two?three&pool=4"),
            ["pool"]
        );
    }
}
