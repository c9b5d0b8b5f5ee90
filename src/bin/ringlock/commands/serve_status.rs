//! `ringlock serve-status`: serves a live status page.

mod http;
mod keys;
mod page;
mod spelling;

use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use ringlock::Config;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use crate::config_source::ConfigSource;
use crate::interrupts::Interrupts;
use crate::output::{Exit, Failure, Output};
use crate::overview::{PollOptions, observe};

/// The default port: RING on a phone keypad.
const PORT: u16 = 7464;

/// Serve a live web page with what `status` says, contended keys, and a search for one key.
///
/// The page is read-only and shows no passwords. It has no authentication: any client that can
/// connect can read the names of keys, holders and nodes.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// The address to listen on; port 0 picks a free port.
    #[arg(long, value_name = "ADDRESS:PORT", default_value_t = SocketAddr::from((Ipv4Addr::LOCALHOST, PORT)))]
    listen: SocketAddr,

    /// A host name to accept in addition to localhost and IP addresses; requests for other names
    /// are rejected. Can be repeated.
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,

    #[command(flatten)]
    pace: PollOptions,
}

#[derive(Serialize)]
struct Serving {
    url: String,
}

pub(crate) async fn run(
    options: Options,
    config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    let mut interrupts = Interrupts::listen()?;
    let listen = options.listen;
    let listener = TcpListener::bind(listen).await.map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot listen on {listen}: {error}"))
            .next("choose another port with --listen")
    })?;
    if !listen.ip().is_loopback() {
        output.note(&format!(
            "warning: the page has no authentication, and {listen} may be reachable from other machines: names of keys, holders and nodes can be read there"
        ));
    }
    let url = format!("http://{}/", listener.local_addr()?);
    output.report(&Serving { url }, |serving| serving.url.clone())?;
    let every = options.pace.every;
    let (sender, pages) = watch::channel(Arc::new(page::Content::empty(every)));
    let (lookups, requests) = mpsc::channel(http::MAX_CONNECTIONS);
    let exit = tokio::select! {
        failure = observe(config, source, options.pace, requests, |overview| {
            sender.send_replace(Arc::new(page::Content::from_overview(overview, every)));
        }) => match failure? {},
        never = http::serve(listener, pages, lookups, options.host.into()) => match never {},
        exit = interrupts.recv() => exit,
    };
    Ok(exit.into())
}
