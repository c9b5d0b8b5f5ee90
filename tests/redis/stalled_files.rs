//! A volume that does not answer costs no lease, even if the router has to reconnect meanwhile.

use std::path::Path;

use ringlock::{Init, NodeConfig, Password, Router, RouterBuilder};
use ringlock_test_support::{KEY, RENEWED_TTL, RedisServer, StalledFile, TEST_TIMEOUT, until_ok};

/// Stalls `file`, closes the router's connections, and expects renewals to go on.
pub(crate) async fn survives(builder: RouterBuilder, server: &RedisServer, file: &Path) {
    let router = builder.connect().await.unwrap();
    let call = router.acquire(KEY).ttl(4 * RENEWED_TTL);
    let guard = call.keep_alive_every(RENEWED_TTL / 3).await.unwrap();
    let _stalled = StalledFile::new(file);
    for _ in 0..2 {
        let kill = redis::cmd("CLIENT")
            .arg(&["KILL", "TYPE", "normal"])
            .clone();
        assert!(kill.query::<u32>(&mut server.client()).unwrap() > 0);
        until_ok(TEST_TIMEOUT, || guard.extend()).await;
        assert!(guard.renewals().next().await.is_some());
    }
}

#[tokio::test]
async fn the_last_password_is_used() {
    let server = RedisServer::start_with(&["--user", "locker", "on", ">pw", "~*", "+@all"]);
    let file = server.directory().join("password");
    std::fs::write(&file, "pw").unwrap();
    let node = NodeConfig::new("a", server.admin_url()).username("locker");
    let builder = Router::builder().node_config(node.password(Password::file(&file)));
    survives(builder.init(Init::Now), &server, &file).await;
}
