//! Reading the configuration file.

use std::fs::File;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use serde::Deserialize;
use toml::de::{DeTable, Deserializer};

use crate::config::origin::Origin;
use crate::config::{Config, ConfigError, Stated, limits, text_file};
use crate::proto::escape::for_display;

/// The longest message about a line. It may repeat a name from the file.
const MAX_MESSAGE_LEN: usize = 600;

impl Config {
    /// Reads a TOML file of at most 2 MiB, in UTF-8 or in UTF-16 with a byte order mark.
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
        let file = DeTable::parse(text).map_err(|error| syntax_error(text, &error))?;
        let router = file.get_ref().get("router");
        let stated = Stated::new(|name| router.is_some_and(|it| it.get_ref().get(name).is_some()));
        let read = Self::deserialize(Deserializer::from(file));
        let mut config = read.map_err(|error| syntax_error(text, &error))?;
        config.router.stated = stated;
        limits::check_config(&config)?;
        Ok(config)
    }
}

/// Shows neither the line nor a value of the wrong type, because they may have a password.
fn syntax_error(text: &str, error: &toml::de::Error) -> ConfigError {
    let message = match error.message().rsplit_once(", expected ") {
        Some(("invalid type: map", _) | (_, "a sequence")) => {
            "wrong brackets: write [router], [ring] and [tls], but other sections as in [[node]]"
                .into()
        }
        Some((found, expected))
            if found.starts_with("invalid type") || found.starts_with("invalid value") =>
        {
            format!("invalid value, expected {expected}")
        }
        // TOML takes an unquoted `now` for a misspelled `nan`, and `follow` for `false`.
        Some(("invalid float" | "invalid boolean", _)) => {
            "invalid value: a string needs quotes, and a boolean is true or false".into()
        }
        _ => error.message().to_owned(),
    };
    let before = text.bytes().take(error.span().map_or(0, |it| it.start));
    ConfigError::Syntax {
        path: None,
        line: before.filter(|&it| it == b'\n').count() + 1,
        message: for_display(message.as_bytes(), MAX_MESSAGE_LEN),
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
            problem.contains("ringlock.toml: it is neither UTF-8"),
            "{problem}"
        );
    }

    #[test]
    fn a_mistake_is_named_with_its_line_and_without_a_password() {
        let cases = [
            (
                "[router]\ninit = now",
                "line 2: invalid value: a string needs quotes",
            ),
            ("[router]\ninit = 'Now'", "expected one of `wait`, `now`"),
            ("[router]\n\nttl = 30", "line 3: \"30\" is not a duration"),
            (
                "[router]\nttl = true",
                "expected a duration such as \"10s\"",
            ),
            ("[router]\nttl = '3s'\nttl = '4s'", "line 3: duplicate key"),
            (
                "[router]\nreplicas = '3'",
                "line 2: invalid value, expected usize",
            ),
            (
                "[router]\nmax-ttl = '3s'",
                "unknown field `max-ttl`, expected one of",
            ),
            ("[[router]]\nttl = '3s'", "write [router]"),
            (
                "[Router]",
                "unknown field `Router`, expected one of `router`",
            ),
            ("# a\r[router]\rttl = '3s'\r", "carriage return"),
            ("[node]\nname = 'a'\nurl = 's3cret'", "as in [[node]]"),
            ("\n[[node]]\nurl = 's3cret'", "line 2: missing field `name`"),
            ("[[node]]\nurl = redis://:s3cret@h", "line 2: "),
            ("[[node]]\npassword = 's3cret'", "`password_file`"),
            ("[[node]]\nweight = 'a, expected s3cret'", "expected u32"),
            ("node = ['redis://:s3cret@h']", "line 1: invalid value"),
            ("[router]\nttl = 'redis://:s3cret@h'", "is not a duration"),
        ];
        let wrong = cases.iter().filter_map(|(text, expected)| {
            let problem = problem(text);
            let is_right = problem.contains(expected) && !problem.contains("s3cret");
            (!is_right).then(|| format!("{text}: {problem}"))
        });
        let wrong: Vec<String> = wrong.collect();
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}
