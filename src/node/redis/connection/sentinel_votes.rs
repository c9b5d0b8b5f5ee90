//! Asks all sentinels of a service whether they name a server as the primary (Y6).

use std::collections::BTreeSet;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use crate::clock;
use crate::config::node_url::{Endpoint, MAX_LOCATORS};
use crate::node::redis::connection::address::{Address, ConnectTarget, Service};
use crate::node::redis::connection::attempt::{Attempt, STAGGER_DELAY};
use crate::node::redis::connection::authority::Primary;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::node::redis::resp::parser::{Replies, Value, read_text, split_replies};
use crate::proto::membership::proof::{Authority, SentinelReply, SentinelVotes};

/// The longest time since a healthy sentinel has answered a peer, which pings it once a second.
const MAX_PING_AGE_MILLIS: u32 = 2_500;

/// The answer of one sentinel.
#[derive(Default)]
struct Answer {
    /// `None` if the user may not ask for the sentinel's configuration.
    vote: Option<SentinelReply>,
    /// The other sentinels, as far as the user may list them.
    peers: Vec<Endpoint>,
    /// Whether it is cut off from half of the sentinels, as far as the user may ask.
    is_cut_off: bool,
    /// The peers that do not answer it.
    silent: Vec<Endpoint>,
}

impl Service {
    /// Asks the sentinels of the URL, and then those that they know. Returns `None` if this process cannot
    /// ask a majority although nothing has failed: its user may not, or it has no route to the others.
    pub(super) async fn authority(
        &self,
        primary: Primary<'_>,
        attempt: &Attempt,
    ) -> Option<Authority> {
        let (listed, seen) = (&self.sentinels.all, primary.seen);
        let ask = |at| attempt.limit(self.vote(&listed[0], at, primary, attempt));
        let mut asked: Vec<_> = (listed.iter().filter_map(|it| it.target.endpoint())).collect();
        let mut answers: FuturesUnordered<_> = asked.iter().cloned().map(ask).collect();
        let recorded = seen.record.as_ref().map_or(0, |it| it.sentinels);
        let (mut votes, mut is_refused) = (SentinelVotes::new(recorded), false);
        let mut is_in_contact = false;
        // A sentinel that names another server may be outdated, so only enough votes end the count early.
        while !matches!(
            votes.authority(seen.is_serving),
            Authority::Sentinels { .. }
        ) {
            let mut others = self.learned.lock().clone();
            others.retain(|it| !asked.contains(it) && asked.len() <= 2 * MAX_LOCATORS);
            // The others are usually the same sentinels, under the addresses that they announce.
            let ask_others_at = (!others.is_empty()).then(|| clock::now() + STAGGER_DELAY);
            match clock::within(ask_others_at, answers.next()).await {
                Some(Some(Some(Some(answer)))) => {
                    is_refused |= answer.vote.is_none();
                    is_in_contact |= !answer.is_cut_off;
                    answer.vote.into_iter().for_each(|it| votes.add(it));
                    if !answer.peers.is_empty() {
                        *self.learned.lock() = answer.peers;
                    }
                }
                Some(Some(_)) => {}
                _ if others.is_empty() => break,
                _ => {
                    answers.extend(others.iter().cloned().map(ask));
                    asked.extend(others);
                }
            }
        }
        let authority = votes.authority(seen.is_serving);
        // Behind NAT, the listed sentinels reach the others, and this process does not.
        let is_hidden = is_in_contact && votes.total() >= recorded.max(2 * listed.len());
        let cannot_ask = is_refused || is_hidden;
        (authority != Authority::TooFewSentinels || !cannot_ask).then_some(authority)
    }

    /// Returns the sentinels that do not answer those of the URL.
    pub(crate) async fn silent_sentinels(
        &self,
        primary: Primary<'_>,
        attempt: &Attempt,
    ) -> BTreeSet<String> {
        let listed = &self.sentinels.all;
        let ask = |at| attempt.limit(self.vote(&listed[0], at, primary, attempt));
        let answers = join_all(listed.iter().filter_map(|it| it.target.endpoint()).map(ask)).await;
        let silent = answers
            .into_iter()
            .flatten()
            .flatten()
            .flat_map(|it| it.silent);
        silent.map(|it| it.to_string()).collect()
    }

    /// Asks the sentinel `at` this endpoint, with the credentials of `sentinel`.
    async fn vote(
        &self,
        sentinel: &Address,
        at: Endpoint,
        primary: Primary<'_>,
        attempt: &Attempt,
    ) -> Option<Answer> {
        let place = ConnectTarget::at(at, self.is_tls);
        let mut exchange = Exchange::open_at(sentinel, &place, attempt).await.ok()?;
        let write = |out: &mut Vec<u8>| {
            for question in ["GET-MASTER-ADDR-BY-NAME", "MASTER", "SENTINELS"] {
                command(out, &[b"SENTINEL", question.as_ref(), self.name.as_ref()]);
            }
        };
        let answers = exchange.ask(write, 3).await.ok()?;
        let [named, service, peers] = split_replies(&answers);
        let named = words(named).pop()?;
        let named = endpoint(named.first()?, named.get(1)?)?;
        if ErrorReply::first(service).is_some() {
            return Some(Answer::default());
        }
        let service = Fields(words(service).pop()?);
        let peers = ErrorReply::first(peers).is_none().then(|| words(peers));
        let peers: Option<Vec<_>> = peers.map(|it| it.into_iter().map(Fields).collect());
        // A sentinel lists every sentinel but itself, so that list identifies it without SENTINEL MYID.
        let id = peers.as_ref().map_or(place.to_string(), |peers| {
            let mut ids: Vec<_> = peers.iter().filter_map(|it| it.text("runid")).collect();
            ids.sort_unstable();
            ids.join(" ")
        });
        // Two sentinels may know one server under different addresses. During a promotion, only the first
        // reply has the new address.
        let is_same_run = service.endpoint().as_ref() == Some(&named)
            && service.text("runid") == Some(primary.run_id);
        let reply = SentinelReply {
            id,
            names_server: is_same_run || primary.endpoint == Some(&named),
            config_epoch: service.number("config-epoch")?.into(),
            sentinels: service.number("num-other-sentinels")? as usize + 1,
            replicas: service.number("num-slaves")? as usize,
        };
        let is_silent = |it: &&Fields<'_>| {
            it.number("last-ok-ping-reply")
                .is_none_or(|age| age > MAX_PING_AGE_MILLIS)
        };
        let peers = peers.unwrap_or_default();
        let silent: Vec<_> =
            (peers.iter().filter(is_silent).filter_map(Fields::endpoint)).collect();
        Some(Answer {
            is_cut_off: 2 * silent.len() >= reply.sentinels,
            silent,
            peers: peers
                .iter()
                .filter_map(Fields::endpoint)
                .take(MAX_LOCATORS)
                .collect(),
            vote: Some(reply),
        })
    }
}

/// Returns the lists of strings in `reply`, without empty ones.
fn words(reply: &[u8]) -> Vec<Vec<&[u8]>> {
    let (mut values, mut lists) = (Replies::new(reply), Vec::<Vec<_>>::new());
    while let Some(value) = values.next() {
        match (value, lists.last_mut()) {
            (Value::Bulk(text), Some(list)) => list.push(text),
            _ => lists.push(Vec::new()),
        }
    }
    lists.retain(|it| !it.is_empty());
    lists
}

fn endpoint(host: &[u8], port: &[u8]) -> Option<Endpoint> {
    Some(Endpoint {
        host: read_text(host)?,
        port: read_text(port)?,
    })
}

/// A sentinel's description of a server: alternating names and values.
struct Fields<'a>(Vec<&'a [u8]>);

impl Fields<'_> {
    fn get(&self, name: &str) -> Option<&[u8]> {
        let (pairs, _) = self.0.as_chunks();
        let [_, value] = pairs.iter().find(|[field, _]| *field == name.as_bytes())?;
        Some(value)
    }

    fn text(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.get(name)?).ok()
    }

    fn number(&self, name: &str) -> Option<u32> {
        read_text(self.get(name)?)
    }

    fn endpoint(&self) -> Option<Endpoint> {
        endpoint(self.get("ip")?, self.get("port")?)
    }
}
