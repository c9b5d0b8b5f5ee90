//! Converts RESP2 replies to their RESP3 form.
//!
//! A script cannot tell which protocol its caller speaks, and Lua would reorder the entries of a
//! map. So the script reads replies as RESP2, and they are converted here.

use redis::{Value, VerbatimFormat};

use super::commands::Command;

/// How a reply in RESP3 differs from the one in RESP2. A value of another type, such as an error
/// or nil, is the same in both.
#[derive(Clone, Copy)]
enum Shape {
    Same,
    Double,
    Text,
    Set,
    /// Alternating keys and values, which become a map. The listed fields have their own shape.
    Map(&'static [(&'static str, Shape)]),
    /// A list of key-value pairs, which becomes a map.
    Entries,
    /// Alternating members and values of the given shape, which become pairs.
    Pairs(&'static Shape),
    Each(&'static Shape),
    /// A list whose second element has this shape.
    Second(&'static Shape),
}

use Shape::{Double, Each, Entries, Map, Pairs, Same, Second, Set, Text};

const MAPS: Shape = Each(&Map(&[]));

/// Converts the reply to `command` from RESP2 to RESP3.
pub(super) fn convert(command: &Command<'_>, reply: Value) -> Value {
    shape(command).apply(reply)
}

fn shape(command: &Command<'_>) -> Shape {
    let has_count = command.parts.len() > 2;
    let has_scores = |first| command.has_option(first, &["WITHSCORES"]);
    match &*command.name {
        "ZADD" | "ZINCRBY" | "ZSCORE" => Double,
        "ZMSCORE" => Each(&Double),
        "ZPOPMAX" | "ZPOPMIN" if has_count => Pairs(&Double),
        "ZPOPMAX" | "ZPOPMIN" | "ZRANK" | "ZREVRANK" => Second(&Double),
        "ZMPOP" => Second(&Each(&Second(&Double))),
        "ZRANGE" | "ZRANGEBYSCORE" | "ZREVRANGE" | "ZREVRANGEBYSCORE" if has_scores(4) => {
            Pairs(&Double)
        }
        "ZRANDMEMBER" if has_scores(3) => Pairs(&Double),
        "ZDIFF" | "ZINTER" | "ZUNION"
            if has_scores(2 + command.keys().map_or(0, |it| it.len())) =>
        {
            Pairs(&Double)
        }
        "HRANDFIELD" if command.has_option(3, &["WITHVALUES"]) => Pairs(&Same),
        "SDIFF" | "SINTER" | "SMEMBERS" | "SPOP" | "SUNION" => Set,
        "HGETALL" | "LCS" | "STRALGO" => Map(&[]),
        "XREAD" | "XREADGROUP" => Entries,
        "XINFO" if command.has_subcommand("STREAM") => {
            Map(&[("groups", Each(&Map(&[("consumers", MAPS)])))])
        }
        "XINFO" => MAPS,
        "GEOPOS" => Each(&Each(&Double)),
        // Only the coordinates are nested this deeply.
        "GEORADIUS"
        | "GEORADIUS_RO"
        | "GEORADIUSBYMEMBER"
        | "GEORADIUSBYMEMBER_RO"
        | "GEOSEARCH" => Each(&Each(&Each(&Double))),
        "INFO" | "LOLWUT" => Text,
        _ => Same,
    }
}

impl Shape {
    fn apply(self, value: Value) -> Value {
        match (self, value) {
            (Double, Value::BulkString(text)) => {
                let number = str::from_utf8(&text).ok().and_then(|it| it.parse().ok());
                number.map_or(Value::BulkString(text), Value::Double)
            }
            (Text, Value::BulkString(text)) => Value::VerbatimString {
                format: VerbatimFormat::Text,
                text: String::from_utf8_lossy(&text).into(),
            },
            (shape, Value::Array(values)) => shape.apply_to_list(values),
            (_, value) => value,
        }
    }

    fn apply_to_list(self, mut values: Vec<Value>) -> Value {
        match self {
            Same | Double | Text => Value::Array(values),
            Set => Value::Set(values),
            Map(fields) => Value::Map(
                (pairs(values).map(|(key, value)| {
                    let is_key =
                        |name: &str| matches!(&key, Value::BulkString(it) if it == name.as_bytes());
                    let field = fields.iter().find(|(name, _)| is_key(name));
                    let value = field.map_or(Same, |(_, shape)| *shape).apply(value);
                    (key, value)
                }))
                .collect(),
            ),
            Entries => {
                let entries = values.into_iter().filter_map(|it| it.into_sequence().ok());
                Value::Map(entries.flat_map(pairs).collect())
            }
            Pairs(shape) => {
                let pair = |(member, value)| Value::Array(vec![member, shape.apply(value)]);
                Value::Array(pairs(values).map(pair).collect())
            }
            Each(shape) => Value::Array(values.into_iter().map(|it| shape.apply(it)).collect()),
            Second(shape) => {
                if let Some(second) = values.get_mut(1) {
                    *second = shape.apply(std::mem::take(second));
                }
                Value::Array(values)
            }
        }
    }
}

fn pairs(values: Vec<Value>) -> impl Iterator<Item = (Value, Value)> {
    let mut values = values.into_iter();
    std::iter::from_fn(move || values.next().zip(values.next()))
}
