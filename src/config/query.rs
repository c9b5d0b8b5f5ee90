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
    let hides_another = |(_, value): &Parameter<'_>| {
        (value.split_once(';')).is_some_and(|(_, rest)| rest.contains('='))
    };
    if parameters.iter().any(hides_another) {
        return Err("has a ; between parameters: separate them with &, and write %3B for a ; in a value or password".into());
    }
    Ok((address, parameters))
}
