//! Splits the query of a URL into its parameters.

/// The name and the value of a parameter, still percent-encoded.
pub(super) type Parameter<'a> = (&'a str, &'a str);

/// Returns the part of `url` before its query, and the parameters.
///
/// # Errors
/// A parameter would be taken for a part of another one. The error completes the sentence "its url …".
pub(super) fn split(url: &str) -> Result<(&str, Vec<Parameter<'_>>), String> {
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    if query.contains('?') {
        return Err("has a second ?: separate parameters with &, and write %3F for a ? in a value or password".into());
    }
    let fields = query.split('&').filter(|field| !field.is_empty());
    let parameters = fields.map(|field| field.split_once('=').unwrap_or((field, "")));
    let parameters: Vec<_> = parameters.collect();
    // Other clients separate parameters with these characters.
    let is_separator = |char: char| matches!(char, ';' | ',') || char.is_whitespace();
    let hides_another = |(name, value): &Parameter<'_>| {
        let (_, rest) = value.split_once(is_separator).unwrap_or_default();
        name.contains("://") || rest.contains("://") || rest.contains('=')
    };
    if parameters.iter().any(hides_another) {
        return Err("has a parameter or URL inside a parameter: separate parameters with & and URLs with commas, and percent-encode a ;, comma or space in a value".into());
    }
    Ok((address, parameters))
}
