//! Builds a configuration from a list of URLs.

use crate::config::url_settings::UrlSettings;
use crate::config::{Config, ConfigError, NodeConfig, expand_variables};

/// A value that [`Router::connect`](crate::Router::connect) accepts: a [`Config`], node URLs in one
/// string or several, or a `&redis::Client`.
///
/// For an existing cluster the URLs are only seeds, and the nodes keep their names and settings.
/// Empty servers become a new cluster, and are named after their addresses.
/// A server that restarted empty has no record that it belongs to a larger cluster, so list all nodes.
/// A list without a majority of them is refused, unless it has [`Init::Never`](crate::Init::Never).
///
/// The query of any URL in the list can set `init`, `replicas`, `failover`, `manual_promotion`,
/// `shared_leases`, `key_prefix`, `on_data_loss` and the times of
/// [`RouterConfig`](crate::RouterConfig), as in `redis://127.0.0.1?key_prefix=&ttl=5s`. They mean the
/// same as in a file. `durable=true` applies only to the server of its own URL.
pub trait IntoConfig {
    /// Converts the value into a configuration.
    ///
    /// # Errors
    /// [`ConfigError::Url`] if a URL is invalid.
    fn into_config(self) -> Result<Config, ConfigError>;
}

impl IntoConfig for Config {
    fn into_config(self) -> Result<Config, ConfigError> {
        Ok(self)
    }
}

impl IntoConfig for &str {
    fn into_config(self) -> Result<Config, ConfigError> {
        Config::from_addresses(self, "the addresses")
    }
}

impl IntoConfig for &String {
    fn into_config(self) -> Result<Config, ConfigError> {
        self.as_str().into_config()
    }
}

impl IntoConfig for String {
    fn into_config(self) -> Result<Config, ConfigError> {
        self.as_str().into_config()
    }
}

impl<T: AsRef<str>> IntoConfig for &[T] {
    fn into_config(self) -> Result<Config, ConfigError> {
        let addresses: Vec<&str> = self.iter().map(AsRef::as_ref).collect();
        addresses.join("\n").as_str().into_config()
    }
}

impl<T: AsRef<str>, const N: usize> IntoConfig for [T; N] {
    fn into_config(self) -> Result<Config, ConfigError> {
        self.as_slice().into_config()
    }
}

impl<T: AsRef<str>> IntoConfig for Vec<T> {
    fn into_config(self) -> Result<Config, ConfigError> {
        self.as_slice().into_config()
    }
}

impl Config {
    /// Creates a configuration from a list of seed URLs, accepting any topology. `named_by`
    /// describes the source of the list in error messages.
    #[doc(hidden)]
    pub fn from_addresses(list: &str, named_by: &str) -> Result<Self, ConfigError> {
        let mut config = Self::default().as_served();
        let mut settings = UrlSettings::default();
        for (index, url) in split(list).into_iter().enumerate() {
            let invalid = |problem| ConfigError::Url {
                node: format!("{} of {named_by}", index + 1),
                problem,
            };
            let (url, is_durable) = settings.take_from(&url).map_err(invalid)?;
            let name = name(&url).map_err(invalid)?;
            (config.nodes).push(NodeConfig::new(name, url).durable(is_durable));
        }
        config.router = settings.router();
        config.url_settings = Some(settings);
        #[cfg(feature = "redis")]
        check_tls_parameters(&config.nodes)?;
        Ok(config)
    }
}

/// Refuses a list in which only some URLs ask for TLS by a parameter. Unlike a setting, it does not
/// apply to the others, whose passwords would be sent unencrypted.
#[cfg(feature = "redis")]
fn check_tls_parameters(nodes: &[NodeConfig]) -> Result<(), ConfigError> {
    let url = |node: &NodeConfig| expand_variables(&node.url).unwrap_or_default();
    let is_tls = |url: &str| super::node_url::NodeUrl::parse(url).ok()?.is_tls();
    let is_plain = |node: &&NodeConfig| is_tls(&url(node)) == Some(false);
    let relies_on_parameter = |url: String| {
        is_tls(&url) == Some(true) && !["rediss", "valkeys"].iter().any(|it| url.starts_with(it))
    };
    let problem = "lacks the TLS parameter of another url in the list: instead write rediss:// for each server that uses TLS";
    match nodes.iter().find(is_plain) {
        Some(plain) if nodes.iter().map(url).any(relies_on_parameter) => Err(ConfigError::Url {
            node: plain.name.clone(),
            problem: problem.into(),
        }),
        _ => Ok(()),
    }
}

/// Derives a node's name from its URL: the address without the scheme or credentials.
fn name(url: &str) -> Result<String, String> {
    let url = expand_variables(url)?;
    #[cfg(feature = "redis")]
    let url = if url.starts_with("memory://") {
        url
    } else {
        super::node_url::NodeUrl::parse(&url)?.to_string()
    };
    let name = url.split_once("://").map(|(_, place)| place.to_owned());
    name.ok_or_else(|| "has no scheme".into())
}

/// Splits a list of URLs at commas and whitespace. A part without a scheme belongs to the previous
/// URL, as the further hosts of a Sentinel or Redis Cluster URL do.
fn split(urls: &str) -> Vec<String> {
    let is_separator = |char: char| char.is_whitespace() || char == ',';
    let mut split: Vec<String> = Vec::new();
    for part in urls.split_inclusive(is_separator) {
        match split.last_mut() {
            // A space after a comma is not a part of the URL.
            Some(last) if last.ends_with(',') && part.trim().is_empty() => {}
            Some(last) if last.contains("://") && !part.contains("://") => *last += part,
            _ => split.push(part.into()),
        }
    }
    let urls = split.iter().map(|url| url.trim_matches(is_separator));
    urls.filter(|url| !url.is_empty()).map(Into::into).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_split_at_commas_and_whitespace() {
        let urls = [
            "redis://a:1",
            "redis+sentinel://b:1,c:2/main",
            "redis://:x;y,z@d/3",
        ];
        for list in [
            urls.join(","),
            urls.join(", "),
            urls.join(" "),
            urls.join(",").replace("b:1,", "b:1, "),
            urls.join("\r\n") + "\n",
            format!(" {},", urls.join(" , ")),
        ] {
            assert_eq!(split(&list), urls, "{list}");
        }
        assert_eq!(split("a:1 b:2,c:3"), ["a:1", "b:2", "c:3"]);
        assert_eq!(split("unix:///a b/c d"), ["unix:///a b/c d"]);
        assert_eq!(split(" ,\n"), [""; 0]);
    }

    #[cfg(feature = "redis")]
    #[test]
    fn a_node_has_the_name_of_its_address() {
        let list = "redis://:pw@a,redis+sentinel://b:1,c:2/main redis+cluster://e,f?tag=n1";
        let config = Config::from_addresses(list, "x").unwrap();
        let names: Vec<&str> = config.nodes.iter().map(|node| &*node.name).collect();
        assert_eq!(names, ["a:6379", "b:1,c:2/main", "e:6379,f:6379?tag=n1"]);

        let list = "redis://:s3cret@a,http://:s3cret@b";
        let problem = Config::from_addresses(list, "--nodes").unwrap_err();
        let problem = problem.to_string();
        assert!(
            problem.starts_with("node 2 of --nodes: its url "),
            "{problem}"
        );
        assert!(!problem.contains("s3cret"), "{problem}");
    }
}
