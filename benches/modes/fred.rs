//! The crate `fred` alone, which pipelines the commands of concurrent tasks on one
//! connection per node: the commands of the bare redis crate.

use std::sync::Arc;

use fred::prelude::{
    Builder, Client, ClientLike, Config, Expiration, KeysInterface, LuaInterface, SetOptions,
};
use ringlock_bench::Fault;
use ringlock_bench::contenders::bare::RELEASE;
use ringlock_bench::contenders::retrying::{Busy, Retrying};
use ringlock_bench::contenders::token;
use ringlock_bench::keys::KeySpace;
use ringlock_bench::load::{Locker, ReleaseOutcome};
use ringlock_bench::peers::{ConnectFuture, Kind, Peer, Site};

pub(crate) const PEER: Peer = Peer {
    name: "bare fred crate",
    kind: Kind::Commands,
    renews: false,
    make,
};

fn make(site: Site) -> ConnectFuture {
    Box::pin(site.contender(async |deployment, keys| {
        let urls = deployment.urls()?;
        let url = urls.first().ok_or("no node to connect to")?;
        let client = Builder::from_config(Config::from_url(url)?)
            .with_connection_config(|config| config.tcp.nodelay = Some(true))
            .build()?;
        client.init().await?;
        let release: String = client.script_load(RELEASE).await?;
        Ok(Retrying(Fred {
            client,
            keys,
            release: release.into(),
            ttl_ms: deployment.ttl().as_millis().try_into()?,
        }))
    }))
}

#[derive(Clone)]
struct Fred {
    client: Client,
    keys: Arc<KeySpace>,
    release: Arc<str>,
    ttl_ms: i64,
}

struct Lease {
    key: usize,
    token: String,
}

impl Locker for Fred {
    type Lease = Lease;

    async fn acquire(&self, _: usize, key: usize) -> Result<Lease, Fault> {
        let token = token();
        let (name, ttl) = (self.keys.get(key), self.ttl_ms);
        let expiration = Some(Expiration::PX(ttl));
        let options = Some(SetOptions::NX);
        let taken: Option<String> = self
            .client
            .set(name, token.as_str(), expiration, options, false)
            .await?;
        match taken {
            Some(_) => Ok(Lease { key, token }),
            None => Err(Busy.into()),
        }
    }

    async fn release(&self, lease: Lease) -> Result<ReleaseOutcome, Fault> {
        let deleted: u64 = self
            .client
            .evalsha(&*self.release, self.keys.get(lease.key), lease.token)
            .await?;
        Ok(match deleted {
            1 => ReleaseOutcome::InTime,
            _ => ReleaseOutcome::Late,
        })
    }
}
