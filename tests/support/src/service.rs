//! A proxy that gives a real Redis the restrictions of a managed service.
//!
//! The profiles follow the vendors' documentation and their users' reports. A test with one shows how
//! ringlock copes with those restrictions, not that it works on the service.
//!
//! The proxy only rewrites requests, and copies the replies. To refuse a command it sends a script that
//! returns the error, so that every reply keeps its place.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use sha1_smol::Sha1;

use crate::server::RedisServer;

/// What a service hides and refuses.
#[derive(Clone, Copy, Debug)]
pub struct Profile {
    /// The service's name.
    pub name: &'static str,
    /// The changes to INFO, separated by spaces: `field` hides one, and `field:value` sets it.
    pub info: &'static str,
    /// The commands that the service does not know.
    pub unknown: &'static [&'static str],
    /// Whether such a command closes the connection, instead of getting an error.
    pub hangs_up: bool,
    /// What scripts may not call: a command, or a command and one of its options.
    pub not_in_scripts: &'static [&'static str],
    /// Whether scripts lack the functions that came with Redis 7.0.
    pub has_old_lua: bool,
    /// Whether the keys of a script must have the same hash tag.
    pub is_sharded: bool,
}

const UNRESTRICTED: Profile = Profile {
    name: "Redis",
    info: "",
    unknown: &[],
    hangs_up: false,
    not_in_scripts: &[],
    has_old_lua: false,
    is_sharded: false,
};

/// Azure Cache for Redis, which runs Redis 6.0.
pub const AZURE_CACHE: Profile = Profile {
    name: "Azure Cache",
    info: "master_replid master_replid2 redis_version:6.0.14",
    unknown: &["CONFIG"],
    not_in_scripts: &["SET PXAT", "SET GET", "ZADD GT", "ZRANGE REV", "PEXPIRE GT"],
    has_old_lua: true,
    ..UNRESTRICTED
};

/// Redis Cloud and Azure Managed Redis, which both run Redis Enterprise, with one shard.
pub const ENTERPRISE: Profile = Profile {
    name: "Redis Enterprise",
    info: "master_replid master_replid2 maxmemory maxmemory_policy:volatile-lru",
    not_in_scripts: &["INFO"],
    ..UNRESTRICTED
};

/// The same with several shards behind one address.
pub const ENTERPRISE_SHARDED: Profile = Profile {
    name: "sharded Redis Enterprise",
    is_sharded: true,
    ..ENTERPRISE
};

/// Upstash, which is not Redis. Only what it hides and refuses is imitated.
pub const UPSTASH: Profile = Profile {
    name: "Upstash",
    info: "run_id role master_replid master_replid2",
    unknown: &["CLIENT", "CONFIG"],
    not_in_scripts: &["INFO"],
    has_old_lua: true,
    ..UNRESTRICTED
};

/// Google Memorystore for Redis, which shows its identity.
pub const MEMORYSTORE: Profile = Profile {
    name: "Memorystore",
    unknown: &["CLIENT", "CONFIG"],
    ..UNRESTRICTED
};

/// ElastiCache Serverless.
pub const SERVERLESS: Profile = Profile {
    name: "ElastiCache Serverless",
    info: "run_id master_replid maxmemory maxmemory_policy",
    not_in_scripts: &["INFO", "TIME"],
    ..UPSTASH
};

/// Envoy before version 1.35.
pub const ENVOY: Profile = Profile {
    name: "Envoy",
    unknown: &["HELLO", "CLIENT", "INFO", "SCRIPT", "CONFIG", "SCAN"],
    ..UNRESTRICTED
};

/// twemproxy.
pub const TWEMPROXY: Profile = Profile {
    name: "twemproxy",
    hangs_up: true,
    ..ENVOY
};

/// Kvrocks, with a version that is not too old.
pub const KVROCKS: Profile = Profile {
    name: "Kvrocks",
    info: "run_id master_replid kvrocks_version:2.14.0",
    ..UNRESTRICTED
};

/// Garnet, without its name.
pub const GARNET: Profile = Profile {
    name: "Garnet",
    info: "maxmemory maxmemory_policy",
    ..UNRESTRICTED
};

/// Returns a section of INFO, with the changes of [`Profile::info`] as the first argument.
const EDIT_INFO: &str = r"
local text = '\n' .. redis.call('INFO', unpack(ARGV, 2))
for field, value in ARGV[1]:gmatch('([%w_]+)(%S*)') do
  text = text:gsub('\n' .. field .. ':[^\n]*', '')
  if value ~= '' then text = text .. field .. value .. '\r\n' end
end
return text";

/// Precedes each script, and hides the table `redis`.
const RESTRICT_SCRIPT: &str = "
local redis = (function(real, banned)
  local function refusal(name, ...)
    if banned[name] then return { err = 'ERR This Redis command is not allowed from script' } end
    for _, word in ipairs({ ... }) do
      if banned[name .. ' ' .. word] then return { err = 'ERR syntax error' } end
    end
  end
  return setmetatable({
    pcall = function(...) return refusal(...) or real.pcall(...) end,
    call = function(...) return refusal(...) and error(refusal(...)) or real.call(...) end,
    acl_check_cmd = not OLD_LUA and real.acl_check_cmd,
  }, { __index = real })
end)(redis, { BANNED })
";

type Command = Vec<Vec<u8>>;

/// A proxy in front of a server, on a loopback port. It serves until it is dropped and its clients
/// have left.
#[derive(Debug)]
pub struct Service {
    address: SocketAddr,
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    profile: Profile,
    /// The scripts that clients have loaded, by their SHA-1.
    scripts: Mutex<HashMap<Vec<u8>, Vec<u8>>>,
    counts: Mutex<BTreeMap<String, u64>>,
}

impl Service {
    /// Starts a proxy for `server`. A client's connection ends when the server stops.
    pub fn start(profile: Profile, server: &RedisServer) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("its address");
        let state = Arc::new(State {
            profile,
            scripts: Mutex::default(),
            counts: Mutex::default(),
        });
        let (weak, socket) = (Arc::downgrade(&state), server.socket());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(state) = weak.upgrade() else { return };
                let socket = socket.clone();
                thread::spawn(move || state.serve(client, &socket));
            }
        });
        Self { address, state }
    }

    /// Returns the proxy's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the node URL, with a hash tag if the service needs one, and `on_data_loss=continue`.
    pub fn url(&self) -> String {
        if self.state.profile.is_sharded {
            format!(
                "redis+cluster://{}?tag=locks&on_data_loss=continue",
                self.address
            )
        } else {
            format!("redis://{}?on_data_loss=continue", self.address)
        }
    }

    /// Forgets the loaded scripts, as a server does that has taken over behind open connections.
    pub fn forget_scripts(&self) {
        self.state.scripts.lock().clear();
    }

    /// Returns how often clients have sent each command since the last call.
    pub fn take_counts(&self) -> BTreeMap<String, u64> {
        std::mem::take(&mut self.state.counts.lock())
    }
}

impl State {
    fn serve(&self, client: TcpStream, socket: &Path) -> io::Result<()> {
        client.set_nodelay(true)?;
        let mut server = UnixStream::connect(socket)?;
        let (mut replies, mut to_client) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || {
            let _ = io::copy(&mut replies, &mut to_client);
            to_client.shutdown(Shutdown::Both)
        });
        let mut requests = BufReader::new(client);
        while let Some(command) = read_command(&mut requests).and_then(|it| self.rewrite(it)) {
            let mut encoded = redis::Cmd::new();
            server.write_all(&encoded.arg(command).get_packed_command())?;
        }
        server.shutdown(Shutdown::Write)
    }

    /// Returns what the server gets instead of `command`, or `None` to close the connection.
    fn rewrite(&self, command: Command) -> Option<Command> {
        let (profile, name) = (
            self.profile,
            String::from_utf8_lossy(&command[0]).to_uppercase(),
        );
        *self.counts.lock().entry(name.clone()).or_default() += 1;
        Some(match (&*name, &command[1..]) {
            _ if profile.unknown.contains(&&*name) && profile.hangs_up => return None,
            _ if profile.unknown.contains(&&*name) => {
                error(&format!("ERR unknown command '{name}'"))
            }
            ("INFO", sections) => [
                words(&["EVAL", EDIT_INFO, "0", profile.info]),
                sections.to_vec(),
            ]
            .concat(),
            ("SCRIPT", [action, source]) if action.eq_ignore_ascii_case(b"LOAD") => {
                vec![b"ECHO".into(), self.load(source)]
            }
            ("EVAL", [source, rest @ ..]) => self.run(&self.load(source), rest),
            ("EVALSHA", [sha, rest @ ..]) => self.run(sha, rest),
            _ => command,
        })
    }

    /// Stores a script with the profile's restrictions, and returns its SHA-1.
    fn load(&self, source: &[u8]) -> Vec<u8> {
        let banned = self.profile.not_in_scripts.iter();
        let banned: Vec<_> = banned.map(|it| format!("['{it}'] = true")).collect();
        let prelude = RESTRICT_SCRIPT
            .replace("BANNED", &banned.join(", "))
            .replace("OLD_LUA", &self.profile.has_old_lua.to_string());
        let sha = Sha1::from(source).digest().to_string().into_bytes();
        let restricted = [prelude.as_bytes(), source].concat();
        self.scripts.lock().insert(sha.clone(), restricted);
        sha
    }

    /// Returns the call of a stored script. `rest` starts with the number of its keys.
    fn run(&self, sha: &[u8], rest: &[Vec<u8>]) -> Command {
        let keys = &rest[1..=number(&rest[0]).expect("the number of keys")];
        if self.profile.is_sharded && keys.iter().any(|it| hash_tag(it) != hash_tag(&keys[0])) {
            return error("CROSSSLOT Keys in request don't hash to the same slot");
        }
        match self.scripts.lock().get(sha) {
            Some(source) => [&[b"EVAL".into(), source.clone()], rest].concat(),
            None => error("NOSCRIPT No matching script."),
        }
    }
}

/// Returns a command whose reply is the error `text`.
fn error(text: &str) -> Command {
    words(&["EVAL", "return redis.error_reply(ARGV[1])", "0", text])
}

fn words(words: &[&str]) -> Command {
    words.iter().map(|it| it.as_bytes().into()).collect()
}

/// Returns the part of `key` that decides its shard.
fn hash_tag(key: &[u8]) -> &[u8] {
    let mut parts = key.split(|byte| b"{}".contains(byte));
    parts.nth(1).unwrap_or(key)
}

fn number(text: &[u8]) -> Option<usize> {
    str::from_utf8(text).ok()?.trim().parse().ok()
}

fn read_command(input: &mut BufReader<TcpStream>) -> Option<Command> {
    let length = |input: &mut BufReader<_>| {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line).ok()?;
        number(line.get(1..)?)
    };
    (0..length(input)?)
        .map(|_| {
            let mut word = vec![0; length(input)? + 2];
            input.read_exact(&mut word).ok()?;
            word.truncate(word.len() - 2);
            Some(word)
        })
        .collect()
}
