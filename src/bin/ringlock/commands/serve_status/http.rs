//! The read-only HTTP server, which accepts only requests for its own host names.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::{TokioIo, TokioTimer};
use percent_encoding::percent_decode_str;
use ringlock::Key;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::keys::Search;
use super::page::Content;
use super::spelling;
use crate::overview::{LookedUp, Lookup};

/// The maximum number of concurrent connections.
pub(super) const MAX_CONNECTIONS: usize = 64;

/// The timeout for reading request headers, which also limits idle connections.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a search waits for the poller, which may be waiting for a server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum size of the request headers, in bytes.
const MAX_HEADER_BYTES: usize = 16 << 10;

/// The delay after a failed accept: the process may be out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The content security policy: resources load only from this server, and no other page may embed
/// this one.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// The headers of every response.
const HEADERS: [(header::HeaderName, HeaderValue); 6] = [
    (
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static(POLICY),
    ),
    (
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    ),
    (
        header::REFERRER_POLICY,
        HeaderValue::from_static("no-referrer"),
    ),
    (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    (
        header::HeaderName::from_static("cross-origin-resource-policy"),
        HeaderValue::from_static("same-origin"),
    ),
    (
        header::HeaderName::from_static("cross-origin-opener-policy"),
        HeaderValue::from_static("same-origin"),
    ),
];

type Body = Full<Bytes>;

/// State shared by all connections.
struct Site {
    pages: watch::Receiver<Arc<Content>>,
    lookups: mpsc::Sender<Lookup>,
    /// The names of this server in addition to `localhost`.
    names: Box<[String]>,
}

pub(super) async fn serve(
    listener: TcpListener,
    pages: watch::Receiver<Arc<Content>>,
    lookups: mpsc::Sender<Lookup>,
    names: Box<[String]>,
) -> ! {
    let site = Arc::new(Site {
        pages,
        lookups,
        names,
    });
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
            // The response fits in a new socket's buffer. If the write fails, closing the
            // connection is enough.
            let _ = stream.try_write(
                b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: 26\r\n\r\ntoo many open connections\n",
            );
            continue;
        };
        let site = Arc::clone(&site);
        tokio::spawn(async move {
            let service = service_fn(|request| {
                let site = Arc::clone(&site);
                async move { Ok::<_, !>(site.answer(request).await) }
            });
            let mut connection = http1::Builder::new();
            connection
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_READ_TIMEOUT)
                .max_header_size(MAX_HEADER_BYTES);
            // The client ended the connection, or sent no request.
            let _ = connection
                .serve_connection(TokioIo::new(stream), service)
                .await;
            drop(place);
        });
    }
}

impl Site {
    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let mut answer = if !self.is_allowed_host(host(&request).as_ref()) {
            let text = "host name not allowed: use the server's IP address, or start it with --host NAME\n";
            refuse(StatusCode::MISDIRECTED_REQUEST, text)
        } else if ![Method::GET, Method::HEAD].contains(request.method()) {
            let mut answer = refuse(StatusCode::METHOD_NOT_ALLOWED, "this server is read-only\n");
            let allowed = HeaderValue::from_static("GET, HEAD");
            answer.headers_mut().insert(header::ALLOW, allowed);
            answer
        } else {
            self.find(request.uri()).await
        };
        answer.headers_mut().extend(HEADERS);
        answer
    }

    /// Returns true if `host` is an allowed name or an IP address. The owner of any other name
    /// could point it at this server so that their own page can read this one (DNS rebinding). An
    /// IP address cannot be rebound.
    fn is_allowed_host(&self, host: Option<&Authority>) -> bool {
        host.is_some_and(|host| {
            let host = host.host();
            let address = host.trim_start_matches('[').trim_end_matches(']');
            let is_name = |name: &str| host.eq_ignore_ascii_case(name);
            address.parse::<IpAddr>().is_ok()
                || is_name("localhost")
                || self.names.iter().any(|name| is_name(name))
        })
    }

    async fn find(&self, uri: &Uri) -> Response<Body> {
        const HTML: &str = "text/html; charset=utf-8";
        let (search, ring) = (self.search(uri).await, parameter(uri, "ring"));
        let content = Arc::clone(&self.pages.borrow());
        match uri.path() {
            "/" => whole(HTML, content.page(search.as_ref())),
            "/main" => whole(HTML, content.main(search.as_ref(), &ring).into_string()),
            "/status.json" => whole("application/json", content.json.clone()),
            "/page.css" => whole("text/css", include_str!("page.css")),
            "/page.js" => whole("text/javascript", include_str!("page.js")),
            _ => refuse(StatusCode::NOT_FOUND, "page not found\n"),
        }
    }

    /// Looks up the key in the query, if there is one.
    async fn search(&self, uri: &Uri) -> Option<Search> {
        let name = Some(parameter(uri, "key")).filter(|it| !it.is_empty())?;
        let look_up = async {
            let (sender, answer) = oneshot::channel();
            // A visitor may have typed the key as the page spells it, or as it is.
            let mut keys = Vec::from_iter(
                [spelling::read(&name), name.clone()]
                    .into_iter()
                    .flat_map(Key::new),
            );
            keys.dedup();
            if let (true, Err(error)) = (keys.is_empty(), Key::new(&*name)) {
                return Err(error.to_string());
            }
            _ = self.lookups.try_send((keys, sender));
            let answer = tokio::time::timeout(LOOKUP_TIMEOUT, answer).await;
            answer
                .ok()
                .and_then(Result::ok)
                .ok_or("the servers have not answered yet".to_owned())
        };
        let found = look_up.await.unwrap_or_else(|problem| LookedUp {
            states: Vec::new(),
            problems: vec![problem],
        });
        Some(Search { name, found })
    }
}

/// Returns the decoded value of a form's field, or nothing.
fn parameter(uri: &Uri, name: &str) -> Vec<u8> {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    let value = pairs.find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    percent_decode_str(&value.unwrap_or_default().replace('+', " ")).collect()
}

/// Returns the host that the request is addressed to.
fn host(request: &Request<Incoming>) -> Option<Authority> {
    let host = request.headers().get(header::HOST)?;
    Authority::try_from(host.as_bytes()).ok()
}

fn refuse(status: StatusCode, text: &'static str) -> Response<Body> {
    let mut answer = whole("text/plain; charset=utf-8", text);
    *answer.status_mut() = status;
    answer
}

fn whole(kind: &'static str, content: impl Into<Bytes>) -> Response<Body> {
    let mut answer = Response::new(Full::new(content.into()));
    let kind = HeaderValue::from_static(kind);
    answer.headers_mut().insert(header::CONTENT_TYPE, kind);
    answer
}
