//! Reading the configuration file.

mod advice;
mod sample;

use std::fs::File;
use std::mem;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use serde::Deserialize;
use toml::de::{DeArray, DeTable, DeValue, Deserializer};

use crate::config::origin::Origin;
use crate::config::{Config, ConfigError, limits, text_file};

/// The sections that a file may have several times.
const LISTS: [&str; 4] = ["node", "override", "permits", "retain"];

impl Config {
    /// Reads a TOML file, in UTF-8 or UTF-16, of at most 2 MiB.
    ///
    /// A router rereads the file to find the credentials of a node that joins the cluster later.
    ///
    /// # Errors
    /// [`ConfigError`] with the file, the line and the problem there.
    #[expect(clippy::disallowed_methods, reason = "listed in clippy.toml")]
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let path = path.as_ref();
        let text = File::open(path).and_then(|file| text_file::read(file, limits::MAX_FILE_SIZE));
        let text = text.map_err(|error| ConfigError::File {
            path: path.into(),
            error: Arc::new(error),
        })?;
        let mut read: Self = text.parse().map_err(|error| match error {
            ConfigError::Syntax { line, message, .. } => ConfigError::Syntax {
                path: Some(path.into()),
                line,
                message,
            },
            other => other,
        })?;
        read.origin = Origin::from_path(path);
        Ok(read)
    }
}

impl FromStr for Config {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        if text.len() as u64 > limits::MAX_FILE_SIZE {
            return Err(ConfigError::Setting {
                setting: "the size of the configuration",
                value: format!("{} bytes", text.len()),
                remedy: "must be at most 2 MiB",
            });
        }
        let mut file = DeTable::parse(text).map_err(|error| advice::on_syntax(text, &error))?;
        LISTS.iter().for_each(|name| list(file.get_mut(), name));
        let read = Self::deserialize(Deserializer::from(file));
        let config = read.map_err(|error| advice::on_setting(text, &error))?;
        limits::check_config(&config)?;
        Ok(config)
    }
}

/// Converts a table `[name]` into a one-element array, as if it were written `[[name]]`.
fn list(file: &mut DeTable<'_>, name: &str) {
    let Some(section) = file
        .get_mut(name)
        .filter(|found| found.get_ref().is_table())
    else {
        return;
    };
    let empty = toml::Spanned::new(section.span(), DeValue::Array(DeArray::new()));
    let single = mem::replace(section, empty);
    if let DeValue::Array(list) = section.get_mut() {
        list.push(single);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::text_file::tests::saved;

    fn problem(text: &str) -> String {
        match text.parse::<Config>() {
            Ok(config) => panic!("accepted: {text}: {config:?}"),
            Err(error) => format!("{error:#}"),
        }
    }

    #[test]
    fn a_file_means_the_same_however_it_is_saved() {
        let text = "# J\u{fc}rgen\n[router]\nttl = \"5s\"\nlabel = \"M\u{fc}ller\"\n\n[[node]]\nname = \"a\"\nurl = \"memory://a\"\n";
        let expected: Config = text.parse().unwrap();
        assert_eq!(expected.router.ttl, Duration::from_secs(5));
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ringlock.toml");
        for (how, bytes) in saved(text) {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(Config::load(&path).unwrap(), expected, "{how}");
        }
        let marked = format!("\u{feff}{text}");
        assert_eq!(marked.parse::<Config>().unwrap(), expected);
        std::fs::write(&path, b"[router]\nlabel = \"M\xfcller\"\n").unwrap();
        let problem = format!("{:#}", Config::load(&path).unwrap_err());
        assert!(
            problem.contains("ringlock.toml: line 2 is neither UTF-8"),
            "{problem}"
        );
    }

    #[test]
    fn a_section_may_stand_alone_in_single_brackets() {
        let text = "[[node]]\nname = \"a\"\nurl = \"memory://a\"\n[[override]]\nprefix = \"b/\"\nreplicas = 1\n\
            [[permits]]\nprefix = \"p/\"\npermits = 2\n[[retain]]\nprefix = \"r/\"\ntime = \"1s\"\n";
        let single = text.replace("[[", "[").replace("]]", "]");
        assert_eq!(single.parse::<Config>().unwrap(), text.parse().unwrap());
        let sections = sample::sections();
        let lists = sections.iter().filter(|section| section.is_list);
        let mut lists: Vec<&str> = lists.map(|section| &*section.name).collect();
        lists.sort_unstable();
        assert_eq!(lists, LISTS);
    }

    /// Asserts that each text is refused with this advice, and without a password.
    #[track_caller]
    fn assert_advice(cases: &[(&str, &str)], text_of: impl Fn(&str) -> String) {
        let wrong = cases.iter().filter_map(|(slip, advice)| {
            let problem = problem(&text_of(slip));
            let is_right = problem.contains(advice) && !problem.contains("s3cret");
            (!is_right).then(|| format!("{slip}: {problem}"))
        });
        let wrong: Vec<String> = wrong.collect();
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn a_typo_in_a_setting_is_answered_with_the_right_line() {
        let cases = [
            ("init = now", "write init = \"now\""),
            ("init = \"Now\"", "expected one of `wait`, `now`"),
            ("ttl = 30s", "write ttl = \"30s\""),
            ("ttl = 30 s # of a lease", "write ttl = \"30 s\""),
            ("ttl = 30", "`router.ttl`: 30 has no unit: write \"30s\""),
            ("ttl = 1.5", "write \"1.5s\""),
            ("ttl = true", "write ttl = \"10s\""),
            ("ttl = [\"3s\"]", "write ttl = \"10s\""),
            (
                "max_hold = \"5M\"",
                "`router.max_hold`: \"5M\" could mean months",
            ),
            (
                "ttl = \u{201c}3s\u{201d}",
                "typographic quotes: write ttl = \"3s\"",
            ),
            (
                "ttl = \u{201e}3s\u{201c}",
                "typographic quotes: write ttl = \"3s\"",
            ),
            ("ttl = `3s`", "write ttl = \"3s\""),
            ("ttl = \"3s", "write ttl = \"3s\""),
            ("ttl = \"3s\",", "write ttl = \"3s\""),
            ("ttl = \"3s\";", "write ttl = \"3s\""),
            ("ttl: \"3s\"", "write ttl = \"3s\""),
            ("ttl =", "write ttl = \"10s\""),
            ("ttl\u{a0}= \"3s\"", "invisible character, U+00A0"),
            ("ttl = \"3s\"\nttl = \"4s\"", "line 3: `ttl` appears twice"),
            (
                "replicas = \"3\"",
                "an integer, without quotes: write replicas = 3",
            ),
            ("replicas = -3", "write replicas = 1"),
            ("replicas = 3.0", "write replicas = 1"),
            ("replicas = 03", "write replicas = 3"),
            ("shared_leases = True", "write shared_leases = true"),
            ("shared_leases = yes", "write shared_leases = true"),
            ("shared_leases = \"off\"", "write shared_leases = false"),
            ("label = 7", "a quoted string: write label = \"7\""),
            ("label = \"C:\\x\"", "single quotes"),
            ("max-ttl = \"3s\"", "`max-ttl` must be spelled `max_ttl`"),
            ("maxTtl = \"3s\"", "`maxTtl` must be spelled `max_ttl`"),
            ("max ttl = \"3s\"", "`max ttl` must be spelled `max_ttl`"),
            (
                "replica = 3",
                "[router] has no `replica`: did you mean `replicas`, as in replicas = 1?",
            ),
            ("router.ttl = \"3s\"", "write"),
            (
                "url = \"redis://:s3cret@h\"",
                "`url` is a setting of [[node]], but this line belongs to [router]",
            ),
            (
                "prefix = \"a/\"",
                "[[override]] or [[permits]] or [[retain]]",
            ),
            ("colour = 3", "[router] has no `colour`; its settings are "),
            ("```", "expected a section such as [[node]]"),
            ("// ttl = \"3s\"", "a comment begins with #"),
        ];
        assert_advice(&cases, |line| format!("[router]\n{line}\n"));
        let lines = problem("# one\n[router]\nttl = \"1s\"\n\nwait = 3\n");
        assert!(lines.starts_with("line 5: "), "{lines}");
    }

    #[test]
    fn a_typo_in_a_section_is_answered_with_the_right_one() {
        let cases = [
            ("ttl = \"3s\"", "line 1: `ttl` is a setting of [router]"),
            (
                "[[router]]\nttl = \"3s\"",
                "line 1: a section `router` begins with a line [router]",
            ),
            (
                "[nodes]\nname = \"a\"",
                "line 1: unknown section `nodes`: write [[node]]",
            ),
            (
                "[node.a]\nurl = \"redis://a\"",
                "line 1: unknown section `node.a`: write [[node]]",
            ),
            (
                "[servers]\n",
                "line 1: unknown section `servers`; the sections are [[node]], [[override]]",
            ),
            (
                "[node]\nname = \"a\"\n[node]\nname = \"b\"",
                "line 3: there are several `node` sections: write [[node]]",
            ),
            (
                "[router]\n[ring]\n[router]\n",
                "line 3: duplicate section [router]",
            ),
            (
                "[[node]\nname = \"a\"",
                "line 1: a section begins with a line [[node]]",
            ),
        ];
        assert_advice(&cases, ToOwned::to_owned);
    }

    #[test]
    fn a_typo_in_a_node_shows_no_password() {
        let cases = [
            (
                "\n[[node]]\nname = \"a\"",
                "line 2: this [[node]] has no `url`: write url = \"redis://127.0.0.1:6379\"",
            ),
            (
                "[[node]]\nurl = \"s3cret\"",
                "has no `name`: write name = \"a\"",
            ),
            (
                "[[node]]\nurl = s3cret",
                "write url = \"redis://127.0.0.1:6379\"",
            ),
            (
                "[[node]]\nurl = redis://:s3cret@h",
                "write url = \"redis://127.0.0.1:6379\"",
            ),
            (
                "[[node]]\nurl = redis://h:7001",
                "write url = \"redis://h:7001\"",
            ),
            (
                "[[node]]\npassword = \"s3cret\"",
                "did you mean `password_file`, as in password_file = \"/run/secrets/redis\"",
            ),
            (
                "[[node]]\npassword_file = s3cret",
                "write password_file = \"/run/secrets/redis\"",
            ),
            (
                "[[node]]\nreplicas = 3",
                "`replicas` is a setting of [[override]] or [router]",
            ),
            (
                "node = \"redis://:s3cret@h\"",
                "`node` is a section: write [[node]]",
            ),
            ("nodes = [\"redis://:s3cret@h\"]", "write"),
            ("node = [{ name = \"a\", url = [\"s3cret\"] }]", "write"),
        ];
        assert_advice(&cases, ToOwned::to_owned);
    }
}
