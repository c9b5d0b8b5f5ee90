//! A table of the commands that behave the same on every supported server.
//!
//! Before the script runs any command, it must know that the server would accept them all. For the
//! commands listed here it can skip `COMMAND INFO`, which is slow and needs an ACL permission.

use std::ops::RangeInclusive;

/// What a command may do to the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// The command is read-only.
    Read,
    /// The command may allocate memory, and never deletes a key.
    Add,
    /// The command may allocate memory, and may delete a key.
    Store,
    /// The command needs no memory, but may delete a key or have another side effect.
    Remove,
}

/// Returns the effect of a command and its allowed arity, counting the name.
pub(super) fn signature(name: &str) -> Option<(Effect, RangeInclusive<usize>)> {
    use Effect::{Add, Read, Remove, Store};
    const ANY: usize = usize::MAX;
    Some(match name {
        "DBSIZE" | "LASTSAVE" | "RANDOMKEY" | "TIME" => (Read, 1..=1),
        "DUMP" | "ECHO" | "GET" | "HGETALL" | "HKEYS" | "HLEN" | "HVALS" | "KEYS" | "LLEN"
        | "PTTL" | "SCARD" | "SMEMBERS" | "STRLEN" | "TTL" | "TYPE" | "XLEN" | "ZCARD" => {
            (Read, 2..=2)
        }
        "GETBIT" | "HEXISTS" | "HGET" | "HSTRLEN" | "LINDEX" | "SISMEMBER" | "ZRANK"
        | "ZREVRANK" | "ZSCORE" => (Read, 3..=3),
        "GETRANGE" | "LRANGE" | "SUBSTR" | "ZCOUNT" | "ZLEXCOUNT" => (Read, 4..=4),
        "INFO" | "LOLWUT" | "PING" => (Read, 1..=ANY),
        "BITCOUNT" | "BITFIELD_RO" | "EXISTS" | "GEOHASH" | "GEOPOS" | "HRANDFIELD" | "MGET"
        | "PFCOUNT" | "SCAN" | "SDIFF" | "SINTER" | "SRANDMEMBER" | "SUNION" | "TOUCH"
        | "ZRANDMEMBER" => (Read, 2..=ANY),
        "BITPOS" | "HMGET" | "HSCAN" | "LPOS" | "SMISMEMBER" | "SSCAN" | "XPENDING" | "ZDIFF"
        | "ZINTER" | "ZMSCORE" | "ZSCAN" | "ZUNION" => (Read, 3..=ANY),
        "GEODIST" | "XRANGE" | "XREAD" | "XREVRANGE" | "ZRANGE" | "ZRANGEBYLEX"
        | "ZRANGEBYSCORE" | "ZREVRANGE" | "ZREVRANGEBYLEX" | "ZREVRANGEBYSCORE" => (Read, 4..=ANY),
        "GEORADIUSBYMEMBER_RO" => (Read, 5..=ANY),
        "GEORADIUS_RO" => (Read, 6..=ANY),
        "GEOSEARCH" => (Read, 7..=ANY),
        "DECR" | "INCR" => (Add, 2..=2),
        "APPEND" | "DECRBY" | "GETSET" | "INCRBY" | "INCRBYFLOAT" | "SETNX" | "XSETID" => {
            (Add, 3..=3)
        }
        "HINCRBY" | "HINCRBYFLOAT" | "HSETNX" | "LSET" | "PSETEX" | "SETBIT" | "SETEX"
        | "SETRANGE" | "ZINCRBY" => (Add, 4..=4),
        "LINSERT" => (Add, 5..=5),
        "BITFIELD" | "PFADD" | "PFMERGE" => (Add, 2..=ANY),
        "LPUSH" | "LPUSHX" | "MSET" | "MSETNX" | "RPUSH" | "RPUSHX" | "SADD" | "SET" => {
            (Add, 3..=ANY)
        }
        "HMSET" | "HSET" | "ZADD" => (Add, 4..=ANY),
        "GEOADD" | "XADD" => (Add, 5..=ANY),
        "RPOPLPUSH" => (Store, 3..=3),
        "LMOVE" => (Store, 5..=5),
        "SORT" => (Store, 2..=ANY),
        "COPY" | "SDIFFSTORE" | "SINTERSTORE" | "SUNIONSTORE" => (Store, 3..=ANY),
        "BITOP" | "RESTORE" | "ZDIFFSTORE" | "ZINTERSTORE" | "ZUNIONSTORE" => (Store, 4..=ANY),
        "GEORADIUSBYMEMBER" | "ZRANGESTORE" => (Store, 5..=ANY),
        "GEORADIUS" => (Store, 6..=ANY),
        "GEOSEARCHSTORE" => (Store, 8..=ANY),
        "GETDEL" | "PERSIST" => (Remove, 2..=2),
        "EXPIRE" | "EXPIREAT" | "MOVE" | "PEXPIRE" | "PEXPIREAT" | "PUBLISH" | "RENAME"
        | "RENAMENX" | "SWAPDB" => (Remove, 3..=3),
        "LREM" | "LTRIM" | "SMOVE" | "ZREMRANGEBYLEX" | "ZREMRANGEBYRANK" | "ZREMRANGEBYSCORE" => {
            (Remove, 4..=4)
        }
        "FLUSHALL" | "FLUSHDB" => (Remove, 1..=ANY),
        "DEL" | "GETEX" | "LPOP" | "RPOP" | "SPOP" | "UNLINK" | "ZPOPMAX" | "ZPOPMIN" => {
            (Remove, 2..=ANY)
        }
        "HDEL" | "SREM" | "XDEL" | "ZREM" => (Remove, 3..=ANY),
        "XACK" | "XTRIM" => (Remove, 4..=ANY),
        "XAUTOCLAIM" | "XCLAIM" => (Remove, 6..=ANY),
        "XREADGROUP" => (Remove, 7..=ANY),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use ringlock_test_support::RedisServer;
    use ringlock_test_support::edition::Edition;

    use super::*;
    use crate::redis::commands::tests::commands;

    #[test]
    fn every_server_agrees_with_the_signatures() {
        let mut listed = Vec::new();
        for edition in Edition::configured() {
            let server = RedisServer::start_edition(edition, &[]);
            let mut count = 0;
            for (name, arity, flags) in commands(&server) {
                let Some((effect, parts)) = signature(&name.to_uppercase()) else {
                    continue;
                };
                let min_parts = usize::try_from(arity.abs()).unwrap();
                assert_eq!(*parts.start(), min_parts, "{edition:?}: {name}");
                assert!(
                    arity < 0 || *parts.end() == min_parts,
                    "{edition:?}: {name}"
                );
                let needs_memory = matches!(effect, Effect::Add | Effect::Store);
                assert_eq!(
                    needs_memory,
                    flags.contains("denyoom"),
                    "{edition:?}: {name}"
                );
                let has_effect = flags.contains("write") || name == "publish";
                assert_eq!(effect != Effect::Read, has_effect, "{edition:?}: {name}");
                count += 1;
            }
            listed.push(count);
        }
        assert!(listed.iter().all(|&count| count == 165), "{listed:?}");
    }
}
