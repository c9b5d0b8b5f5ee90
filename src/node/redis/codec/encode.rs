//! Encodes requests as RESP commands.

use core::fmt::NumBuffer;
use smallvec::SmallVec;

use crate::node::redis::codec::capabilities::{DeleteIf, Dialect};
use crate::node::redis::codec::command_group::{CommandGroup, CounterIncrements, GroupKind};
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::codec::scripts::{Script, call_with_source};
use crate::node::redis::codec::stamp;
use crate::node::redis::resp::encoder::{
    array, bulk, bulk_number, bulk_with_prefix, command, number,
};
use crate::proto::lease::{Key, Token, Ttl};
use crate::proto::membership::numbering::{FIRST_STORED_EPOCH, stores_range};
use crate::proto::membership::seal::seal_ballot;
use crate::proto::node::lossy::COUNTER_BASE;
use crate::proto::node::message::{FenceCounterId, IfMissing, Request, ViewId};
use crate::proto::node::verification::SHARED_TTL;

/// The size of one key's packed terms.
const TERMS_SIZE: usize = 13;

impl Dialect {
    /// Appends the commands of `group`, and records how many replies to expect.
    pub(crate) fn encode(&self, group: &mut CommandGroup, out: &mut Vec<u8>) {
        match group.script().filter(|_| group.has_text) {
            Some(script) => {
                let call = |out: &mut Vec<u8>| self.encode_bare(group, out);
                group.replies_due = call_with_source(script, call, out);
            }
            None => self.encode_bare(group, out),
        }
    }

    fn encode_bare(&self, group: &mut CommandGroup, out: &mut Vec<u8>) {
        let (requests, reply_mark) = (&group.requests, group.reply_mark);
        group.replies_due = 1;
        match &mut group.kind {
            GroupKind::AcquireCommands(_, slots) => {
                self.set_each(requests, out);
                self.count(requests, slots, out);
                group.replies_due = requests.len() + slots.len() + 1;
            }
            GroupKind::AcquireTogether(_, slots) => {
                self.set_together(requests, out);
                self.count(requests, slots, out);
                group.replies_due = 1 + slots.len() + 1;
            }
            GroupKind::AcquireScript(view) => self.acquires(*view, requests, reply_mark, out),
            GroupKind::AcquireAny(view) => self.permits(*view, requests, reply_mark, out),
            GroupKind::Extend(view) => self.extends(*view, requests, reply_mark, out),
            GroupKind::Ask(view) => self.ask(*view, requests, reply_mark, out),
            GroupKind::ReleaseScript => {
                self.releases(Script::Release, requests, reply_mark, out);
            }
            GroupKind::AcquireShared(view) => self.readers(*view, requests, reply_mark, out),
            GroupKind::ReleaseShared => {
                self.releases(Script::ReleaseShared, requests, reply_mark, out);
            }
            GroupKind::ReleaseCommands(delete_if) => {
                self.delete_each(*delete_if, requests, out);
                group.replies_due = requests.len();
            }
            GroupKind::Found => {
                self.ask_each(b"GET", requests, out);
                group.replies_due = requests.len();
            }
            GroupKind::Remaining(_) => {
                self.ask_each(b"PTTL", requests, out);
                group.replies_due = requests.len();
            }
            GroupKind::Control => {
                requests
                    .iter()
                    .for_each(|pending| self.control(&pending.request, reply_mark, out));
            }
            GroupKind::Recheck => self.control(&Request::Status, reply_mark, out),
            GroupKind::Clock => out.extend_from_slice(b"*1\r\n$4\r\nTIME\r\n"),
            GroupKind::Identity { with_policy } => {
                let asked = identity_sections(*with_policy);
                asked.iter().for_each(|part| command(out, &[b"INFO", part]));
                group.replies_due = asked.len();
            }
            GroupKind::SharedIdentity => {
                self.begin(Script::Identity, 1, 1, out);
                bulk(out, &self.shared_identity);
                bulk_number(out, SHARED_TTL.as_millis() as u64);
            }
            GroupKind::Replication(check) => {
                out.append(&mut check.0);
                group.replies_due = check.1;
            }
            GroupKind::Load(script) => script.load(out),
        }
    }

    fn releases(
        &self,
        script: Script,
        requests: &[PendingRequest],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        let arguments = requests.len() + 1;
        self.begin(script, requests.len(), arguments, out);
        self.keys(requests, out);
        for pending in requests {
            if let Request::Release { token, .. } = &pending.request {
                stored(out, token);
            }
        }
        bulk_number(out, reply_mark);
    }

    fn acquires(
        &self,
        view: ViewId,
        requests: &[PendingRequest],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        self.begin(
            Script::Acquire,
            2 + requests.len(),
            2 + 5 * requests.len(),
            out,
        );
        bulk(out, &self.id);
        bulk(out, &self.counters);
        self.keys(requests, out);
        bulk(out, view.to_string().as_bytes());
        for pending in requests {
            if let Request::Acquire {
                token,
                ttl,
                slot,
                floor,
                count,
                ..
            } = &pending.request
            {
                lease(out, token, *ttl, *slot, *floor);
                bulk_number(out, *count);
            }
        }
        bulk_number(out, reply_mark);
    }

    /// Appends the counter increments and then the read of the view id. Both must follow the SETs,
    /// in this order (E1).
    fn count(&self, requests: &[PendingRequest], slots: &mut CounterIncrements, out: &mut Vec<u8>) {
        for (index, pending) in requests.iter().enumerate() {
            let Request::Acquire { slot, count, .. } = &pending.request else {
                continue;
            };
            let count = u64::from(*count);
            match slots.last_mut() {
                Some((last, total)) if last == slot => *total += count,
                Some(_) => {
                    // In a quorum, most requests have their own counter.
                    slots.reserve_exact(requests.len() - index);
                    slots.push((*slot, count));
                }
                None => slots.push((*slot, count)),
            }
        }
        for &(slot, count) in slots.iter() {
            out.extend_from_slice(b"*4\r\n$7\r\nHINCRBY\r\n");
            bulk(out, &self.counters);
            bulk_counter_id(out, slot);
            bulk_number(out, count);
        }
        out.extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
        bulk(out, &self.id);
    }

    fn set_each(&self, requests: &[PendingRequest], out: &mut Vec<u8>) {
        // The last TTL, and where its options are in `out`. Most requests have the same one.
        let (mut last_ttl, mut options) = (None, 0..0);
        for pending in requests {
            let Request::Acquire {
                key, token, ttl, ..
            } = &pending.request
            else {
                continue;
            };
            // Written once for each key: SET key token NX GET PX ttl.
            out.extend_from_slice(b"*7\r\n$3\r\nSET\r\n");
            self.key(key, out);
            stored(out, token);
            if last_ttl.replace(ttl) == Some(ttl) {
                out.extend_from_within(options.clone());
            } else {
                options.start = out.len();
                out.extend_from_slice(b"$2\r\nNX\r\n$3\r\nGET\r\n$2\r\nPX\r\n");
                bulk_number(out, ttl.kept_millis());
                options.end = out.len();
            }
        }
    }

    /// Appends one MSETEX, with the ttl of the first request.
    fn set_together(&self, requests: &[PendingRequest], out: &mut Vec<u8>) {
        array(out, 2 + 2 * requests.len() + 3);
        bulk(out, b"MSETEX");
        bulk_number(out, requests.len() as u64);
        let mut shared = None;
        for pending in requests {
            if let Request::Acquire {
                key, token, ttl, ..
            } = &pending.request
            {
                self.key(key, out);
                stored(out, token);
                shared = shared.or(Some(*ttl));
            }
        }
        bulk(out, b"NX");
        bulk(out, b"PX");
        bulk_number(out, shared.map_or(0, Ttl::kept_millis));
    }

    fn delete_each(&self, delete_if: DeleteIf, requests: &[PendingRequest], out: &mut Vec<u8>) {
        for pending in requests {
            let Request::Release { key, token } = &pending.request else {
                continue;
            };
            match delete_if {
                DeleteIf::Delifeq => {
                    array(out, 3);
                    bulk(out, b"DELIFEQ");
                    self.key(key, out);
                }
                DeleteIf::Delex => {
                    array(out, 4);
                    bulk(out, b"DELEX");
                    self.key(key, out);
                    bulk(out, b"IFEQ");
                }
            }
            stored(out, token);
        }
    }

    fn ask_each(&self, question: &[u8], requests: &[PendingRequest], out: &mut Vec<u8>) {
        for key in requests.iter().filter_map(|pending| pending.request.key()) {
            array(out, 2);
            bulk(out, question);
            self.key(key, out);
        }
    }

    pub(crate) fn control(&self, request: &Request, reply_mark: u32, out: &mut Vec<u8>) {
        let incarnation = stamp::text(&self.incarnation);
        let (id, member, counters) = (&self.id, &self.member, &self.counters);
        let mut call = |script, keys: &[&[u8]], arguments: &[&[u8]]| {
            self.call(script, keys, arguments, reply_mark, out);
        };
        match request {
            Request::Status if self.checks_counter() => {
                let (base, from) = (COUNTER_BASE.to_string(), self.based_from().to_string());
                let arguments = [base.as_bytes(), from.as_bytes()];
                call(Script::Status, &[id, member, counters], &arguments);
            }
            Request::Status => call(Script::Status, &[id, member], &[]),
            Request::Document => command(out, &[b"HGET", member, b"doc"]),
            Request::PriorState => call(Script::PriorState, &[id, member], &[incarnation]),
            Request::Timers { view, update } => {
                let [start, stop] = [&update.start, &update.stop].map(|it| it.join(" "));
                let view = view.to_string();
                let arguments = [view.as_bytes(), incarnation, start.as_ref(), stop.as_ref()];
                call(Script::Timers, &[id, member], &arguments);
            }
            Request::Quarantine { .. }
            | Request::QuarantineWithView { .. }
            | Request::Seal { .. } => {
                self.quarantine(request, reply_mark, out);
            }
            Request::Prepare { view, ballot } => {
                let (view, ballot) = (view.to_string(), ballot.to_string());
                let arguments = [view.as_bytes(), ballot.as_bytes(), incarnation];
                call(Script::Prepare, &[id, member], &arguments);
            }
            Request::Accept {
                view,
                ballot,
                next,
                document,
            } => {
                let (view, next, ballot) = (view.to_string(), next.to_string(), ballot.to_string());
                let arguments = [
                    view.as_bytes(),
                    ballot.as_bytes(),
                    next.as_bytes(),
                    document.as_bytes(),
                    incarnation,
                ];
                call(Script::Accept, &[id, member], &arguments);
            }
            Request::Adopt {
                view,
                document,
                nonce,
            } => self.adopt(*view, document, nonce, reply_mark, out),
            Request::Expire { key, token, after } => {
                let name = [&*self.key_prefix, key.as_bytes()].concat();
                let millis = after.as_micros().div_ceil(1000).to_string();
                call(
                    Script::Expire,
                    &[&name],
                    &[&token.stored(), millis.as_bytes()],
                );
            }
            Request::Restamp { expected } => {
                let arguments = [expected.as_bytes(), incarnation];
                call(Script::Restamp, &[id, member], &arguments);
            }
            Request::Release { key, token } => self.release_any(key, token, reply_mark, out),
            // These have groups of their own.
            _ => {}
        }
    }

    fn adopt(&self, view: ViewId, document: &str, nonce: &str, reply_mark: u32, out: &mut Vec<u8>) {
        let (epoch, id) = (view.epoch.to_string(), view.to_string());
        let (base, incarnation) = (COUNTER_BASE.to_string(), stamp::text(&self.incarnation));
        let mut arguments = [&*epoch, &id, document, nonce].map(str::as_bytes).to_vec();
        arguments.push(incarnation);
        if self.checks_counter() || stores_range(view.epoch) {
            arguments.push(base.as_bytes());
            arguments.extend((view.epoch < self.based_from()).then_some(&b"based"[..]));
        }
        let keys: [&[u8]; 3] = [&self.id, &self.member, &self.counters];
        self.call(Script::Adopt, &keys, &arguments, reply_mark, out);
    }

    /// Returns the first epoch in which every version gives this server's counter a base (A6).
    fn based_from(&self) -> u32 {
        self.lossy.map_or(FIRST_STORED_EPOCH, |_| 0)
    }

    pub(super) fn call(
        &self,
        script: Script,
        keys: &[&[u8]],
        arguments: &[&[u8]],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        self.begin(script, keys.len(), arguments.len() + 1, out);
        keys.iter()
            .chain(arguments)
            .for_each(|part| bulk(out, part));
        bulk_number(out, reply_mark);
    }

    pub(super) fn begin(&self, script: Script, keys: usize, arguments: usize, out: &mut Vec<u8>) {
        array(out, 3 + keys + arguments);
        out.extend_from_slice(b"$7\r\nEVALSHA\r\n");
        bulk(out, self.scripts.sha(script));
        bulk_number(out, keys as u64);
    }

    pub(super) fn keys(&self, requests: &[PendingRequest], out: &mut Vec<u8>) {
        requests
            .iter()
            .filter_map(|pending| pending.request.key())
            .for_each(|key| self.key(key, out));
    }

    fn key(&self, key: &Key, out: &mut Vec<u8>) {
        let prefix = match key.as_permit() {
            None => &self.key_prefix,
            Some(_) => &self.permits,
        };
        bulk_with_prefix(out, prefix, key.as_bytes());
    }

    /// Encodes an ACQUIRE_ANY for each semaphore.
    pub(super) fn permits(
        &self,
        view: ViewId,
        requests: &[PendingRequest],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        self.begin(
            Script::AcquireAny,
            2 + requests.len(),
            2 + 8 * requests.len(),
            out,
        );
        bulk(out, &self.id);
        bulk(out, &self.counters);
        let asked = || {
            let requests = requests.iter().map(|pending| &pending.request);
            requests.filter_map(|request| match request {
                Request::AcquireAny(any) => Some(any),
                _ => None,
            })
        };
        for any in asked() {
            bulk(out, &self.permits_of(&any.key));
        }
        bulk(out, view.to_string().as_bytes());
        for any in asked() {
            lease(out, &any.token, any.ttl, any.slot, any.floor);
            for number in [any.limit, any.first, any.tries(), any.weight] {
                bulk_number(out, number);
            }
        }
        bulk_number(out, reply_mark);
    }

    pub(super) fn release_any(&self, key: &Key, token: &Token, reply_mark: u32, out: &mut Vec<u8>) {
        let (permits, max) = (self.permits_of(key), key.permit_limit().to_string());
        let arguments = [&*token.stored(), max.as_bytes()];
        self.call(Script::ReleaseAny, &[&permits], &arguments, reply_mark, out);
    }

    /// Returns the key prefix of a semaphore's permits.
    fn permits_of(&self, key: &Key) -> Vec<u8> {
        [&*self.permits, &key.permit_prefix()].concat()
    }

    pub(super) fn quarantine(&self, request: &Request, reply_mark: u32, out: &mut Vec<u8>) {
        let (expected, view, nonce, is_seal) = match request {
            Request::Quarantine {
                expected_nonce,
                expected_view,
                nonce,
            }
            | Request::QuarantineWithView {
                expected_nonce,
                expected_view,
                nonce,
                ..
            } => (expected_nonce.as_ref(), *expected_view, nonce, false),
            Request::Seal {
                view,
                expected,
                nonce,
            } => (Some(expected), Some(*view), nonce, true),
            _ => return,
        };
        let view = view.map(|view| view.to_string()).unwrap_or_default();
        let mut arguments = vec![
            expected.map_or(&[][..], |expected| expected.as_bytes()),
            view.as_bytes(),
            nonce.as_bytes(),
            stamp::text(&self.incarnation),
            stamp::evicted(&self.incarnation),
            self.history.as_bytes(),
        ];
        let ballot = seal_ballot(nonce).map(|ballot| ballot.to_string());
        let ballot = ballot.unwrap_or_default();
        arguments.extend(is_seal.then_some(ballot.as_bytes()));
        let stored_epoch;
        if let Request::QuarantineWithView {
            epoch, document, ..
        } = request
        {
            stored_epoch = epoch.to_string();
            arguments.extend([stored_epoch.as_bytes(), document.as_bytes()]);
        }
        let keys: [&[u8]; 3] = [&self.id, &self.member, &self.counters];
        self.call(Script::Quarantine, &keys, &arguments, reply_mark, out);
    }

    pub(super) fn extends(
        &self,
        view: ViewId,
        requests: &[PendingRequest],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        let mut slots = SmallVec::new();
        let mut ttls = SmallVec::new();
        let mut highest_floor = 0;
        let mut terms = Vec::with_capacity(TERMS_SIZE * requests.len());
        for pending in requests {
            if let Request::Extend {
                ttl,
                slot,
                floor,
                if_missing,
                ..
            } = pending.request
            {
                highest_floor = highest_floor.max(floor);
                terms.extend(number_in(&mut slots, slot).to_le_bytes());
                terms.extend(number_in(&mut ttls, ttl).to_le_bytes());
                terms.push((if_missing == IfMissing::Recreate).into());
                // Counters are below 2^53, so a Lua number holds them exactly.
                terms.extend((floor as f64).to_le_bytes());
            }
        }
        let header = [
            &(slots.len() as u16).to_le_bytes()[..],
            &(highest_floor as f64).to_le_bytes(),
        ];

        let arguments = 3 + requests.len() + slots.len() + ttls.len();
        self.begin(Script::Extend, 2 + requests.len(), arguments, out);
        bulk(out, &self.id);
        bulk(out, &self.counters);
        self.keys(requests, out);
        bulk(out, view.to_string().as_bytes());
        bulk_with_prefix(out, &header.concat(), &terms);
        for pending in requests {
            if let Request::Extend { token, .. } = &pending.request {
                stored(out, token);
            }
        }
        slots
            .into_iter()
            .for_each(|slot| bulk_counter_id(out, slot));
        ttls.into_iter()
            .for_each(|ttl| bulk_number(out, ttl.kept_millis()));
        bulk_number(out, reply_mark);
    }

    /// Appends a call of `acquire_shared.lua`. Consecutive requests with equal terms share their
    /// arguments, and one increment of the fence counter.
    pub(super) fn readers(
        &self,
        view: ViewId,
        requests: &[PendingRequest],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        let runs = || requests.chunk_by(|a, b| terms(a) == terms(b));
        let arguments = 2 + 5 * runs().count() + requests.len();
        self.begin(Script::AcquireShared, 2 + requests.len(), arguments, out);
        bulk(out, &self.id);
        bulk(out, &self.counters);
        self.keys(requests, out);
        bulk(out, view.to_string().as_bytes());
        for run in runs() {
            let Some((ttl, slot, floor, count)) = terms(&run[0]) else {
                continue;
            };
            bulk_number(out, run.len() as u64);
            bulk_number(out, ttl.kept_millis());
            bulk_counter_id(out, slot);
            bulk_number(out, floor);
            bulk_number(out, run.len() as u64 * u64::from(count));
            for token in run.iter().filter_map(|pending| pending.request.acquirer()) {
                stored(out, token);
            }
        }
        bulk_number(out, reply_mark);
    }
}

pub(super) fn lease(out: &mut Vec<u8>, token: &Token, ttl: Ttl, slot: FenceCounterId, floor: u64) {
    stored(out, token);
    bulk_number(out, ttl.kept_millis());
    bulk_counter_id(out, slot);
    bulk_number(out, floor);
}

/// Appends `slot` as it is displayed.
pub(super) fn bulk_counter_id(out: &mut Vec<u8>, slot: FenceCounterId) {
    let mut buffers = (NumBuffer::new(), NumBuffer::new(), NumBuffer::new());
    let replicas = slot.replicas.format_into(&mut buffers.0);
    let arc = slot.arc.format_into(&mut buffers.1);
    let part = slot.part.format_into(&mut buffers.2);
    number(out, b'$', replicas.len() + arc.len() + part.len() + 2);
    for text in [replicas, "/", arc, "/", part, "\r\n"] {
        out.extend_from_slice(text.as_bytes());
    }
}

pub(super) fn stored(out: &mut Vec<u8>, token: &Token) {
    number(out, b'$', token.stored_len());
    token.append_stored(out);
    out.extend_from_slice(b"\r\n");
}

impl Dialect {
    /// Appends `request` with the source of its script. Returns the number of replies, or `None` if
    /// the request uses no script.
    pub(crate) fn control_with_text(
        &self,
        request: &Request,
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let script = Script::from_request(request)?;
        Some(call_with_source(
            script,
            |out| self.control(request, reply_mark, out),
            out,
        ))
    }
}

const IDENTITY_SECTIONS: [&[u8]; 3] = [b"replication", b"stats", b"memory"];

/// The sections of INFO that a check reads.
pub(crate) fn identity_sections(with_policy: bool) -> &'static [&'static [u8]] {
    if with_policy {
        &IDENTITY_SECTIONS
    } else {
        &IDENTITY_SECTIONS[..2]
    }
}

/// Returns the position of `value` in `distinct`, counted from 1. Adds it if it is new.
fn number_in<T: PartialEq>(distinct: &mut SmallVec<T, 2>, value: T) -> u16 {
    let index = distinct.iter().position(|known| *known == value);
    let index = index.unwrap_or_else(|| {
        distinct.push(value);
        distinct.len() - 1
    });
    index as u16 + 1
}

/// Returns the ttl, fence counter, floor and count of an acquire.
fn terms(pending: &PendingRequest) -> Option<(Ttl, FenceCounterId, u64, u16)> {
    match pending.request {
        Request::Acquire {
            ttl,
            slot,
            floor,
            count,
            ..
        } => Some((ttl, slot, floor, count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::RouterConfig;
    use crate::node::ReplyTo;
    use crate::node::redis::fuzzing::groups::{dialect, group};

    /// Groups by their number in `groups`. The group that loads a script is
    /// left out: its content is the script.
    const NAMES: [(u8, &str); 28] = [
        (0, "acquire-by-commands"),
        (1, "acquire-together"),
        (2, "acquire-by-script"),
        (3, "extend"),
        (4, "release-by-script"),
        (5, "release-by-delifeq"),
        (6, "release-by-delex"),
        (7, "found"),
        (8, "remaining"),
        (9, "recheck"),
        (11, "status"),
        (12, "document"),
        (13, "quarantine"),
        (14, "prepare"),
        (15, "accept"),
        (16, "adopt"),
        (17, "restamp"),
        (18, "past"),
        (19, "identity"),
        (21, "acquire-any"),
        (22, "release-any"),
        (23, "swap"),
        (24, "inspect"),
        (25, "acquire-shared"),
        (26, "extend-shared"),
        (27, "release-shared"),
        (28, "acquire-with-intent"),
        (29, "readers"),
    ];

    #[test]
    fn requests_are_as_they_were_recorded() {
        let folder =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/redis/upgrade/recordings/requests");
        let keys = ["orders/1", "a\r\n\0b"].map(|key| Key::new(key).unwrap());
        for (kind, name) in NAMES {
            let mut group = group(kind, &keys, &mut ReplyTo::nobody);
            group.reply_mark = 4_294_967_295;
            let mut written = Vec::new();
            dialect(&RouterConfig::default()).encode(&mut group, &mut written);
            let file = folder.join(format!("{name}.resp"));
            if std::env::var_os("RINGLOCK_RECORD").is_some() {
                let is_checked = std::env::var_os("CI").is_some();
                assert!(!is_checked, "a recording that is written passes any check");
                std::fs::create_dir_all(&folder).unwrap();
                std::fs::write(&file, &written).unwrap();
            }
            let recorded = std::fs::read(&file).unwrap();
            assert!(
                recorded == written,
                "{name}: what servers are sent has changed; CONTRIBUTING.md says what that demands.\n\
                 recorded: {}\nwritten:  {}",
                recorded.escape_ascii(),
                written.escape_ascii()
            );
        }
    }
}
