//! TLS for `rediss://` nodes: rustls, with the system's certificates or
//! configured ones.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};

use crate::config::TlsConfig;
use crate::node::redis::connection::system_roots;
use crate::proto::node::message::NodeErrorKind;

/// A connector that trusts what `config` names. Reads files, so it may block.
///
/// The files are read again for every connection: a renewed certificate is
/// picked up by the next one.
///
/// A certificate may be for one of `names`, or for `tls.name`, instead of the host that is
/// connected to.
pub(crate) fn connector(config: &TlsConfig, names: &[String]) -> io::Result<TlsConnector> {
    let provider = crypto_provider()?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    let verifier = Verifier::new(config, names, provider)?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let client = match (&config.certificate, &config.key) {
        (Some(certificate), Some(key)) => {
            let private = PrivateKeyDer::from_pem_slice(&pem(key)?);
            let private = private.map_err(|error| about(key, error))?;
            builder.with_client_auth_cert(certificates(certificate)?, private)
        }
        (None, None) => Ok(builder.with_no_client_auth()),
        _ => {
            return Err(io::Error::other(
                "[tls] needs both certificate and key, or neither",
            ));
        }
    };
    let mut client = client.map_err(io::Error::other)?;
    // Connections can share a connector, and each must verify its server's certificate.
    client.resumption = Resumption::disabled();
    Ok(TlsConnector::from(Arc::new(client)))
}

/// Returns true if a handshake failed because the server's certificate was rejected.
pub(crate) fn is_untrusted(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(Error::InvalidCertificate(_)))
}

/// Returns ring, whichever provider the rest of the process uses.
#[cfg(feature = "tls")]
#[allow(deprecated, reason = "applications rely on `tls` selecting ring")]
fn crypto_provider() -> io::Result<Arc<CryptoProvider>> {
    Ok(Arc::new(
        tokio_rustls::rustls::crypto::ring::default_provider(),
    ))
}

/// Returns the application's provider: the installed default, or else the only one that the
/// features of rustls enable.
#[cfg(not(feature = "tls"))]
fn crypto_provider() -> io::Result<Arc<CryptoProvider>> {
    static FROM_FEATURES: std::sync::Once = std::sync::Once::new();

    // rustls selects a provider by its features only inside its builders, which install that
    // provider as the default, and panic if the features enable none or two.
    #[allow(deprecated, reason = "no other function selects by features")]
    FROM_FEATURES.call_once(|| drop(std::panic::catch_unwind(ClientConfig::builder)));
    let provider = CryptoProvider::get_default().cloned();
    provider.ok_or_else(|| io::Error::other(NoProvider))
}

/// The application has not selected a crypto provider.
#[derive(Debug, thiserror::Error)]
#[error("rustls has no default crypto provider")]
struct NoProvider;

/// Standard verification that also accepts a configured CA certificate as the server's own.
/// `openssl req -x509` marks self-signed certificates as CAs, which rustls rejects for servers.
#[derive(Debug)]
struct Verifier {
    usual: Arc<WebPkiServerVerifier>,
    /// The certificates of `tls.ca`.
    named: Vec<CertificateDer<'static>>,
    /// Names that a certificate may have instead of the host's.
    others: Vec<ServerName<'static>>,
}

impl Verifier {
    fn new(
        config: &TlsConfig,
        names: &[String],
        provider: Arc<CryptoProvider>,
    ) -> io::Result<Self> {
        let others = config.name.iter().chain(names);
        let others = others.map(|name| server_name(name));
        let named = config.ca.as_deref().map(certificates).transpose()?;
        #[expect(clippy::disallowed_methods, reason = "part of `connector`")]
        let store = named.clone().map_or_else(system_roots::get, |named| {
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates(named);
            Arc::new(store)
        });
        if store.is_empty() {
            return Err(io::Error::other(
                "no CA certificates were found: set tls.ca",
            ));
        }
        let usual = WebPkiServerVerifier::builder_with_provider(store, provider);
        Ok(Self {
            usual: usual.build().map_err(io::Error::other)?,
            named: named.unwrap_or_default(),
            others: others.collect::<io::Result<_>>()?,
        })
    }

    /// Verifies a certificate for one name.
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self
            .usual
            .verify_server_cert(end_entity, intermediates, name, ocsp, now);
        match verified {
            // At this point its validity period has been checked, but its name
            // has not.
            Err(Error::InvalidCertificate(problem))
                if CertificateFault::from_error(&problem) == Some(CertificateFault::Authority)
                    && self.named.iter().any(|own| own == end_entity) =>
            {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }
}

/// The name that a certificate must have for `host`.
pub(crate) fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    // An IPv6 zone is local to this machine.
    let name = host.split('%').next().unwrap_or(host);
    let no_host = |_| io::Error::other(format!("{name:?} is not a valid TLS server name"));
    ServerName::try_from(name.to_owned()).map_err(no_host)
}

/// Returns true if only the name is wrong, which is checked last.
fn is_for_another_name(error: &Error) -> bool {
    use CertificateError::{NotValidForName, NotValidForNameContext};
    matches!(
        error,
        Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })
    )
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |name| self.verify(end_entity, intermediates, name, ocsp, now);
        verify(name).or_else(|error| {
            let mut others = self.others.iter();
            if is_for_another_name(&error) {
                others.find_map(|other| verify(other).ok()).ok_or(error)
            } else {
                Err(error)
            }
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

/// Certificate errors for which rustls has no variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CertificateFault {
    /// A CA certificate is used as the server's.
    Authority,
    /// X.509 version 1 or 2.
    OldVersion,
}

impl CertificateFault {
    fn from_error(problem: &CertificateError) -> Option<Self> {
        let CertificateError::Other(other) = problem else {
            return None;
        };
        // Matched by name, because the type belongs to a dependency of rustls.
        let name = format!("{:?}", other.0);
        let flaws = [
            ("CaUsedAsEndEntity", Self::Authority),
            ("UnsupportedCertVersion", Self::OldVersion),
        ];
        let found = flaws.into_iter().find(|(flaw, _)| name.contains(flaw));
        found.map(|(_, flaw)| flaw)
    }
}

fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let found: Result<_, _> = CertificateDer::pem_slice_iter(&pem(path)?).collect();
    found.map_err(|error| about(path, error))
}

/// Reads a PEM file. Comments between the certificates may have any encoding.
#[expect(clippy::disallowed_methods, reason = "part of `connector`")]
fn pem(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = std::fs::read(path).map_err(|error| about(path, error))?;
    Ok(encoding_rs::UTF_8.decode(&bytes).0.into_owned().into())
}

/// Returns the kind of a TLS error, and advice to append to its message.
pub(crate) fn remedy(error: &io::Error) -> Option<(NodeErrorKind, &'static str)> {
    use AlertDescription as Alert;
    let error = error.get_ref()?;
    // Attempts that share a read also share its error.
    if let Some(shared) = error.downcast_ref::<Arc<io::Error>>() {
        return remedy(shared);
    }
    let unfit = |remedy| Some((NodeErrorKind::Unsuitable, remedy));
    if error.is::<NoProvider>() {
        return unfit(
            "call CryptoProvider::install_default before connecting, or enable ringlock's feature `tls`",
        );
    }
    match error.downcast_ref::<Error>()? {
        // Expiry can hit a correct configuration, so it counts as an outage.
        Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => Some((
            NodeErrorKind::Unreachable,
            "the server's certificate has expired: renew it, or correct this machine's clock",
        )),
        Error::InvalidCertificate(problem) => unfit(certificate_remedy(problem)),
        Error::InvalidMessage(_) => unfit(
            "the server does not use TLS on that port: write redis:// without an ssl or tls parameter, or use its TLS port",
        ),
        Error::AlertReceived(
            Alert::CertificateRequired
            | Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateRevoked
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::AccessDenied
            | Alert::DecryptError,
        ) => Some((
            NodeErrorKind::Denied,
            "the server requires a trusted client certificate: set tls.certificate and tls.key",
        )),
        _ => None,
    }
}

fn certificate_remedy(problem: &CertificateError) -> &'static str {
    use CertificateError as Problem;
    match problem {
        Problem::UnknownIssuer | Problem::BadSignature => {
            "the server's certificate is from an untrusted authority: set tls.ca to that authority's certificate"
        }
        Problem::NotValidForName | Problem::NotValidForNameContext { .. } => {
            "the server's certificate is for another host: use one of its names in the url or as tls.name, or give the server a certificate for its host name"
        }
        Problem::NotValidYet | Problem::NotValidYetContext { .. } => {
            "the server's certificate is not valid yet: correct the clock of this machine, or of the machine that issued it"
        }
        other => match CertificateFault::from_error(other) {
            Some(CertificateFault::Authority) => {
                "the server's certificate is a CA certificate: set tls.ca to that certificate, or give the server one that the CA has signed"
            }
            Some(CertificateFault::OldVersion) => {
                "the server's certificate is X.509 version 1, which cannot list host names: use a version 3 certificate with a subjectAltName"
            }
            None => "the server's certificate was rejected: replace it",
        },
    }
}

fn about(path: &Path, error: impl fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::text_file::tests::saved;

    #[test]
    fn a_certificate_is_found_however_its_file_is_saved() {
        let made = rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ca.pem");
        let mut files = saved(&made.cert.pem());
        let remark = [b"M\xfcller's\n", made.cert.pem().as_bytes()].concat();
        files.push(("a remark in Latin-1", remark));
        for (how, bytes) in files {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(
                certificates(&path).unwrap(),
                [made.cert.der().clone()],
                "{how}"
            );
        }
    }
}
