//! Random commands, valid and invalid, on a few keys of one hash slot.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use redis::{Cmd, Pipeline, cmd};

/// The resource that is fenced. It is the hash tag of every key.
pub(super) const RESOURCE: &str = "r";

/// The last letters of the keys: a string, a number, a list, a set, a hash, two sorted sets, a
/// stream, and a key that does not exist.
pub(super) const KEYS: &str = "snlehzgxm";

/// The data before each case.
pub(super) const SEED: &[&str] = &[
    "SET @s text",
    "SET @n 9007199254740990 EX 9999",
    "RPUSH @l a b",
    "SADD @e 1 2",
    "HSET @h b 1 a 2",
    "ZADD @z 1.5 a 0.1 b inf c",
    "GEOADD @g 13.361389 38.115556 a 15.087269 37.502669 b",
    "XADD @x 1-1 f v",
    "XGROUP CREATE @x block 0",
];

/// `@l` stands for the list, or sometimes for any other key. Some commands exist only on later
/// servers, or take these arguments only there.
const TEMPLATES: &str = "\
    GET @s; SET @s \u{0}é; SET @m 1 NX; SET @s 2 GET; SET @s 3 EXAT 1; SET @s 1 NONSENSE; SETEX @m 9999 v; \
    GETDEL @s; GETEX @s PERSIST; APPEND @s x; STRLEN @s; GETRANGE @s 1 2; MGET @s @m @n; MSET @s 1 @m 2; \
    INCR @n; INCRBY @n 77; DECRBY @m 9223372036854775807; INCRBYFLOAT @m 0.1; SETBIT @s 9 1; \
    BITFIELD @m INCRBY u8 0 200; BITOP NOT @m @s; LCS @s @n IDX; LCS @s @n; STRALGO LCS IDX KEYS @s @n; DELIFEQ @s text; \
    DEL @l; DEL @s @m; UNLINK @h; EXISTS @s @m; TYPE @z; EXPIRE @s 9999; EXPIRE @s 0; EXPIREAT @n 9999999999 GT; \
    PERSIST @n; RENAME @s @m; COPY @l @m; OBJECT REFCOUNT @l; OBJECT NONSENSE @l; TOUCH @s; \
    RPUSH @l c; LPUSH @l d; LPOP @l; RPOP @l 5; LRANGE @l 0 -1; LMOVE @l @m LEFT RIGHT; LSET @l 7 x; \
    LTRIM @l 1 0; LPOS @l b; LMPOP 2 @m @l LEFT; SORT @l ALPHA STORE @m; \
    SADD @e 3; SREM @e 1 2; SMEMBERS @e; SMISMEMBER @e 1 9; SINTER @e @e; SUNION @e @m; SDIFF @e @m; \
    SUNIONSTORE @m @e @m; SPOP @e 9; SMOVE @e @m 1; SINTERCARD 1 @e; SSCAN @e 0; \
    HSET @h c 3; HDEL @h a b; HGETALL @h; HMGET @h a x; HINCRBY @h a 9007199254740993; HKEYS @h; \
    HINCRBYFLOAT @h a 0.5; HRANDFIELD @h 9 WITHVALUES; HGETDEL @h FIELDS 1 a; HEXPIRE @h 9999 FIELDS 1 a; \
    ZADD @z 3 d; ZADD @z INCR 0.2 b; ZADD @z NX INCR 1 b; ZINCRBY @z 1e17 a; ZSCORE @z b; ZMSCORE @z c x; \
    ZRANGE @z 0 -1; ZRANGE @z 0 -1 WITHSCORES; ZREVRANGE @z 0 0 withscores; ZPOPMIN @z; ZPOPMAX @z 1; \
    ZRANGEBYSCORE @z 0 2 WITHSCORES; ZRANK @z a; ZRANK @z a WITHSCORE; ZUNION 2 @z @m WITHSCORES; \
    ZINTER 1 @z; ZDIFF 2 @z @m WITHSCORES; ZRANDMEMBER @z 9 WITHSCORES; ZMPOP 1 @z MIN COUNT 2; \
    HSCAN @h 0; ZRANGESTORE @m @z 0 0; ZREMRANGEBYRANK @z 0 -1; \
    GEOPOS @g a x; GEODIST @g a b; GEOHASH @g a; GEOSEARCH @g FROMMEMBER a BYRADIUS 999 km ASC; \
    GEOSEARCH @g FROMMEMBER a BYRADIUS 999 km ASC WITHCOORD WITHDIST WITHHASH; \
    XADD @x 2-1 g w; XRANGE @x - +; XREAD STREAMS @x 0; XREADGROUP GROUP block streams STREAMS @x >; \
    XINFO GROUPS @x; XINFO STREAM @x; XGROUP CREATE @x g 0; XGROUP DESTROY @x block; XDEL @x 1-1; \
    PFADD @m a; PFCOUNT @m; PING; ECHO x; PUBLISH news x; NONSENSE @s";

pub(super) fn key(letter: char) -> String {
    format!("{{{RESOURCE}}}:{letter}")
}

/// Returns the command of a template. `choose` maps the letter of each key to the one to use.
pub(super) fn command(template: &str, mut choose: impl FnMut(char) -> char) -> Cmd {
    let mut command = Cmd::new();
    for part in template.split(' ') {
        match part.strip_prefix('@').and_then(|it| it.chars().next()) {
            Some(letter) => command.arg(key(choose(letter))),
            None => command.arg(part),
        };
    }
    command
}

/// What a caller sends.
#[derive(Clone, Debug)]
pub(super) enum Batch {
    Command(Cmd),
    Pipeline(Pipeline),
}

impl Batch {
    pub(super) fn random(rng: &mut StdRng) -> Self {
        if rng.random_bool(0.15) {
            return Self::Command(random_command(rng));
        }
        let mut pipeline = Pipeline::new();
        for _ in 0..rng.random_range(1..6) {
            pipeline.add_command(random_command(rng));
            if rng.random_bool(0.15) {
                pipeline.ignore();
            }
        }
        if rng.random() {
            pipeline.atomic();
        }
        if rng.random() {
            pipeline.ignore_errors();
        }
        Self::Pipeline(pipeline)
    }

    pub(super) fn is_transaction(&self) -> bool {
        matches!(self, Self::Pipeline(pipeline) if pipeline.is_transaction())
    }

    /// Returns the commands as they are sent, for the message of a failed test.
    pub(super) fn describe(&self) -> String {
        let packed = match self {
            Self::Command(command) => command.get_packed_command(),
            Self::Pipeline(pipeline) => pipeline.get_packed_pipeline(),
        };
        let text = String::from_utf8_lossy(&packed);
        let parts = text.lines().filter(|line| !line.starts_with('$'));
        let parts = parts.map(|line| if line.starts_with('*') { ";" } else { line });
        parts.collect::<Vec<_>>().join(" ")
    }
}

fn random_command(rng: &mut StdRng) -> Cmd {
    let templates: Vec<&str> = TEMPLATES.split("; ").collect();
    let mut template = *templates.choose(rng).unwrap();
    // Without its count, SPOP would choose at random.
    if rng.random_bool(0.04) && !template.starts_with("SPOP") {
        // Too few arguments, for most commands.
        template = template
            .rsplit_once(' ')
            .map_or(template, |(start, _)| start);
    }
    let is_too_long = rng.random_bool(0.03);
    let letters: Vec<char> = KEYS.chars().collect();
    let mut command = command(template, |own| {
        if rng.random_bool(0.15) {
            *letters.choose(rng).unwrap()
        } else {
            own
        }
    });
    if is_too_long {
        command.arg(key('m'));
    }
    command
}

/// Returns the commands that read a key of any type. Those for other types fail.
pub(super) fn readers(key: &str) -> impl Iterator<Item = Cmd> {
    let readers: [&[&str]; 7] = [
        &["GET"],
        &["LRANGE", "0", "-1"],
        &["SORT", "ALPHA"],
        &["HGETALL"],
        &["ZRANGE", "0", "-1", "WITHSCORES"],
        &["XRANGE", "-", "+"],
        &["XPENDING", "block"],
    ];
    (readers.into_iter()).map(move |parts| cmd(parts[0]).arg(key).arg(&parts[1..]).clone())
}
