//! Fences and keys in commands of the crate `redis`.

use redis::{FromRedisValue, ParsingError, RedisWrite, ToRedisArgs, ToSingleRedisArg, Value};

use super::{Fence, Key};

/// Writes the fence in decimal.
impl ToRedisArgs for Fence {
    fn write_redis_args<W: ?Sized + RedisWrite>(&self, out: &mut W) {
        self.get().write_redis_args(out);
    }
}

impl ToSingleRedisArg for Fence {}

/// Reads a fence from an integer or a decimal string.
impl FromRedisValue for Fence {
    fn from_redis_value(value: Value) -> Result<Self, ParsingError> {
        let number = u64::from_redis_value(value)?;
        Self::try_from(number).map_err(|error| error.to_string().into())
    }
}

/// Writes the key's bytes.
impl ToRedisArgs for Key {
    fn write_redis_args<W: ?Sized + RedisWrite>(&self, out: &mut W) {
        out.write_arg(self.as_bytes());
    }
}

impl ToSingleRedisArg for Key {}
