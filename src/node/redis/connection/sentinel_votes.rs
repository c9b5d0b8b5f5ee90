//! Asks all sentinels of a service whether they name a server as the primary (Y6).

use futures_util::StreamExt;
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

/// The answer of one sentinel.
enum Answer {
    /// Its vote, and the other sentinels if the user may list them.
    Vote(SentinelReply, Option<Vec<Endpoint>>),
    /// The user may not ask for its configuration.
    Refused,
}

impl Service {
    /// Asks the sentinels of the URL, and then those that they know. Returns `None` if the user's
    /// permissions do not allow asking a majority.
    pub(super) async fn authority(
        &self,
        primary: Primary<'_>,
        attempt: &Attempt,
    ) -> Option<Authority> {
        let listed = &self.sentinels.all;
        let ask = |at| attempt.limit(self.vote(&listed[0], at, primary, attempt));
        let mut known: Vec<_> = (listed.iter().filter_map(|it| it.target.endpoint())).collect();
        let mut answers: FuturesUnordered<_> = known.iter().cloned().map(ask).collect();
        let (mut votes, mut asked) = (SentinelVotes::default(), known.len());
        let (mut is_refused, mut may_list) = (false, false);
        loop {
            // The others are usually the same sentinels, under the addresses that they announce.
            let ask_others_at = (asked < known.len()).then(|| clock::now() + STAGGER_DELAY);
            match clock::within(ask_others_at, answers.next()).await {
                Some(Some(Some(Some(Answer::Vote(reply, peers))))) => {
                    votes.add(reply);
                    may_list |= peers.is_some();
                    for peer in peers.into_iter().flatten() {
                        if !known.contains(&peer) && known.len() < 2 * MAX_LOCATORS {
                            known.push(peer);
                        }
                    }
                    if votes.authority(primary.is_serving) != Authority::NoQuorum {
                        break;
                    }
                }
                Some(Some(answer)) => is_refused |= matches!(answer, Some(Some(Answer::Refused))),
                _ if asked == known.len() => break,
                _ => {
                    answers.extend(known[asked..].iter().cloned().map(ask));
                    asked = known.len();
                }
            }
        }
        let authority = votes.authority(primary.is_serving);
        let lacks_permission = is_refused || !may_list && 2 * listed.len() <= votes.total();
        (authority != Authority::NoQuorum || !lacks_permission).then_some(authority)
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
            return Some(Answer::Refused);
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
        let peers = peers.map(|it| it.iter().filter_map(Fields::endpoint).collect());
        Some(Answer::Vote(reply, peers))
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
        let mut pairs = self.0.chunks_exact(2);
        Some(pairs.find(|pair| pair[0] == name.as_bytes())?[1])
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
