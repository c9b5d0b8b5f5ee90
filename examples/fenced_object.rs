//! Uses fencing tokens to protect an object in S3, Google Cloud Storage or Azure from a writer that
//! resumes after its lease has expired. The object's first line stores the highest token that has
//! accessed it. A writer checks that token, then replaces the same version with a conditional
//! write.
//!
//! ```sh
//! cargo run --example fenced_object --features object_store
//! ```
//!
//! The example uses an in-memory store. `AmazonS3Builder` and the other builders of the
//! `object_store` crate create stores with the same API. Besides ringlock, your project needs:
//!
//! ```sh
//! cargo add object_store
//! cargo add tokio --features full
//! ```

use std::time::Duration;

use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};
use ringlock::{Fence, Router};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let router = Router::in_memory(5).await?;
    let (store, path) = (InMemory::new(), Path::from("reports/march"));
    let report = |fence| FencedObject {
        store: &store,
        path: &path,
        fence,
    };

    // This writer is paused after its read, for longer than its lease lasts.
    let lock = router.acquire("reports/march");
    let slow = lock.ttl(Duration::from_millis(50)).await?;
    let seen = report(slow.fence()).read().await?;
    slow.lost().await;

    // Meanwhile, a second writer acquires the lock and writes.
    router
        .scope("reports/march", async |lease| {
            let report = report(lease.fence());
            let text = report.read().await?;
            report.write(&format!("{text}approved")).await
        })
        .await?;

    // The first writer resumes with a stale token.
    if let Err(late) = report(slow.fence()).write(&format!("{seen}draft")).await {
        println!("refused: {late}");
    }
    let stored = store.get(&path).await?.bytes().await?;
    println!("the report is {:?}", split(&stored)?.1);
    Ok(())
}

/// An object that is accessed with the fencing token `fence`.
pub(crate) struct FencedObject<'a> {
    pub(crate) store: &'a dyn ObjectStore,
    pub(crate) path: &'a Path,
    pub(crate) fence: Fence,
}

impl FencedObject<'_> {
    /// Returns the text, and stores this token so that no earlier holder can write afterward.
    pub(crate) async fn read(&self) -> Result<String, Error> {
        loop {
            let (text, version) = self.load().await?;
            if self.replace(version, &text).await? {
                return Ok(text);
            }
        }
    }

    /// Replaces the text, unless a later holder has used the object.
    pub(crate) async fn write(&self, text: &str) -> Result<(), Error> {
        while !self.replace(self.load().await?.1, text).await? {}
        Ok(())
    }

    /// Returns the text and the precondition for replacing this version. Fails if the token is
    /// stale.
    pub(crate) async fn load(&self) -> Result<(String, PutMode), Error> {
        let found = match self.store.get(self.path).await {
            Err(StoreError::NotFound { .. }) => return Ok((String::new(), PutMode::Create)),
            found => found?,
        };
        let version = UpdateVersion {
            e_tag: found.meta.e_tag.clone(),
            version: found.meta.version.clone(),
        };
        let content = found.bytes().await?;
        let (highest, text) = split(&content)?;
        if self.fence < highest {
            return Err(format!("fence {} is older than {highest}", self.fence).into());
        }
        Ok((text.into(), PutMode::Update(version)))
    }

    /// Writes `text` conditionally. Returns false if the object changed since `version` was loaded.
    pub(crate) async fn replace(&self, version: PutMode, text: &str) -> Result<bool, Error> {
        // Store the token in the content, because an ETag does not cover the metadata.
        let content = format!("{}\n{text}", self.fence);
        match self
            .store
            .put_opts(self.path, content.into(), version.into())
            .await
        {
            Ok(_) => Ok(true),
            Err(StoreError::Precondition { .. } | StoreError::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the fence and the text of an object.
fn split(content: &[u8]) -> Result<(Fence, &str), Error> {
    let (fence, text) = str::from_utf8(content)?
        .split_once('\n')
        .ok_or("no fence")?;
    Ok((fence.parse()?, text))
}
