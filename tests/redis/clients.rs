//! Lock nodes configured from clients of the `redis` crate.

use redis::{Client, ConnectionAddr, IntoConnectionInfo, cmd};
use ringlock::{Init, NodeConfig, Router};
use ringlock_test_support::{KEY, RedisServer};

const PASSWORD: &str = "p@ss/w?rd#${HOME}%41";

#[tokio::test]
async fn a_client_names_the_server_its_database_and_the_login() {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    let password = format!(">{PASSWORD}");
    server.set_user("locker", &["on", &password, "~*", "&*", "+@all"]);
    cmd("CONFIG")
        .arg(&["SET", "requirepass", "other"])
        .exec(&mut server.client())
        .unwrap();
    let socket = ConnectionAddr::Unix(server.socket());
    let host = ConnectionAddr::Tcp("127.0.0.1".into(), port);
    for (database, addr) in [(3, host), (4, socket)] {
        let info = addr.into_connection_info().unwrap();
        let settings = info.redis_settings().clone().set_db(database);
        let settings = settings.set_username("locker").set_password(PASSWORD);
        let client = Client::open(info.set_redis_settings(settings)).unwrap();

        let builder = Router::builder().init(Init::Now);
        let builder = builder.client("a", &client).unwrap();
        let shown = format!("{builder:?}");
        assert!(
            !shown.contains("p@ss") && !shown.contains("w%3Frd"),
            "{shown}"
        );
        let router = builder.connect().await.unwrap();
        let lease = router.acquire(KEY).await.unwrap();

        let mut data = client.get_connection().unwrap();
        let lock = format!("ringlock:{KEY}");
        let is_there: bool = cmd("EXISTS").arg(lock).query(&mut data).unwrap();
        assert!(is_there, "in database {database}");
        let direct = Router::connect(&client).await.unwrap();
        let busy = direct.try_acquire(KEY).await.unwrap_err();
        assert!(busy.is_contention(), "{busy}");
        lease.release().await.unwrap();
    }
}

#[test]
fn a_connection_is_the_url_that_it_was_made_of() {
    for url in [
        "redis://127.0.0.1:7001/0",
        "redis://[::1]:7001/2",
        "unix:///run/redis.sock?db=1",
        #[cfg(feature = "tls")]
        "rediss://localhost:7001/0",
    ] {
        let info = url.into_connection_info().unwrap();
        let node = NodeConfig::from_connection("a", &info).unwrap();
        let again = node.url.as_str().into_connection_info().unwrap();
        assert_eq!(info.addr(), again.addr(), "{}", node.url);
        assert_eq!(info.redis_settings().db(), again.redis_settings().db());
    }
}

#[cfg(feature = "tls")]
#[test]
fn certificates_that_cannot_be_read_are_set_elsewhere() {
    let none = redis::TlsCertificates {
        client_tls: None,
        root_cert: None,
    };
    let with_certificates = Client::build_with_tls("rediss://localhost:7001", none).unwrap();
    let any = Client::open("rediss://localhost:7001/#insecure").unwrap();
    for client in [with_certificates, any] {
        let refused = Router::builder().client("a", &client).unwrap_err();
        assert!(matches!(refused, ringlock::ConfigError::Url { .. }));
        let shown = refused.to_string();
        assert!(shown.contains("of TlsConfig"), "{shown}");
    }
}
