//! A process-wide cache of the system's CA certificates. Reading them takes several times as
//! much CPU time as a TLS handshake.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio_rustls::rustls::RootCertStore;

use crate::clock;
use crate::proto::time::Instant;

/// How long a CA stays trusted after its removal from the system. No handshake fails because of a
/// removal, so only age can end the cache then.
const CACHE_TTL: Duration = Duration::from_secs(600);

/// The certificates and when they were read. Not a mutex, which a fork could leave locked.
static CACHE: ArcSwapOption<(Arc<RootCertStore>, Instant)> = ArcSwapOption::const_empty();

/// Returns the system's CA certificates.
#[expect(clippy::disallowed_methods, reason = "listed in clippy.toml")]
pub(super) fn get() -> Arc<RootCertStore> {
    if let Some((roots, read_at)) = CACHE.load().as_deref()
        && clock::now() < *read_at + CACHE_TTL
        && !roots.is_empty()
    {
        return Arc::clone(roots);
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let roots = Arc::new(roots);
    CACHE.store(Some(Arc::new((Arc::clone(&roots), clock::now()))));
    roots
}

/// Makes the next [`get`] read the certificates again.
pub(super) fn invalidate() {
    CACHE.store(None);
}
