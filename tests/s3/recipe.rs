//! The guide's recipe for object stores, on MinIO. `scripts/nightly.sh` runs it.

#[expect(dead_code, reason = "the example's `main` uses a store in memory")]
#[path = "../../examples/fenced_object.rs"]
mod example;

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};

use self::example::FencedObject;

const SECRET: &str = "ringlock-test";

/// A server that ends with this value.
struct Minio {
    process: Child,
    _directory: tempfile::TempDir,
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn start() -> (Minio, AmazonS3) {
    let program = std::env::var("RINGLOCK_MINIO").expect("RINGLOCK_MINIO: see scripts/server.sh");
    let directory = tempfile::tempdir().unwrap();
    // MinIO takes a directory in its data directory for a bucket.
    std::fs::create_dir_all(directory.path().join("data/reports")).unwrap();
    let address = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let process = Command::new(program)
        .args([
            "server",
            "--quiet",
            "--address",
            &address.to_string(),
            "data",
        ])
        .current_dir(&directory)
        .env("HOME", directory.path())
        .envs([("MINIO_ROOT_USER", SECRET), ("MINIO_ROOT_PASSWORD", SECRET)])
        .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let server = Minio {
        process,
        _directory: directory,
    };
    let store = AmazonS3Builder::new()
        .with_endpoint(format!("http://{address}"))
        .with_allow_http(true)
        .with_bucket_name("reports")
        .with_access_key_id(SECRET)
        .with_secret_access_key(SECRET)
        .build()
        .unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Err(error) = store.put(&Path::from("ready"), "".into()).await {
        assert!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    (server, store)
}

fn holder<'a>(store: &'a dyn ObjectStore, path: &'a Path, fence: u64) -> FencedObject<'a> {
    let fence = fence.try_into().unwrap();
    FencedObject { store, path, fence }
}

#[tokio::test]
async fn a_stale_write_is_refused_although_the_text_is_the_same_again() {
    let (_server, store) = start().await;
    let path = Path::from("state");
    let [first, second, third] = [1, 2, 3].map(|fence| holder(&store, &path, fence));
    first.write("idle").await.unwrap();

    // The second holder has compared the fences, and is paused before it writes.
    let (_, version) = second.load().await.unwrap();
    third.write("busy").await.unwrap();
    third.write("idle").await.unwrap();
    assert!(!second.replace(version, "stale").await.unwrap());
    assert!(second.write("stale").await.is_err());
    assert_eq!(third.read().await.unwrap(), "idle");
}

#[tokio::test]
async fn a_read_refuses_the_write_of_an_earlier_holder() {
    let (_server, store) = start().await;
    let path = Path::from("new");
    let [first, second] = [1, 2].map(|fence| holder(&store, &path, fence));
    // There is no object yet.
    let (_, version) = first.load().await.unwrap();
    assert_eq!(second.read().await.unwrap(), "");
    assert!(!first.replace(version, "stale").await.unwrap());

    second.write("kept").await.unwrap();
    let (_, version) = second.load().await.unwrap();
    assert_eq!(holder(&store, &path, 3).read().await.unwrap(), "kept");
    assert!(!second.replace(version, "stale").await.unwrap());
}
