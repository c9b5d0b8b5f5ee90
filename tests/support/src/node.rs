//! Direct requests to nodes, and a count of their answers.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock::unstable::node::{Node, ReplyTo, Sink};
use ringlock_proto::lease::{Key, Token, Ttl};
use ringlock_proto::node::message::{
    Answer, FenceCounterId, IfMissing, NodeStatus, Reply, Request, ViewId,
};

use crate::cluster::TestNode;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;
use tokio::sync::Notify;

/// Returns the current time on the clock that node deadlines use.
pub fn now() -> ringlock::Instant {
    let time = clock_gettime(ClockId::Boottime);
    let nanos = Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32).as_nanos();
    ringlock::Instant::from_nanos(nanos as u64)
}

/// Submits one request to `node` and waits for its answer.
pub async fn ask(node: &dyn Node, request: Request, limit: Duration) -> Answer {
    let inbox = Inbox::new(1);
    node.submit(request, now() + limit, inbox.slot(0));
    inbox.all(limit).await.remove(0)
}

/// Submits `requests` while ringlock's threads stand still, so that no reply is read between two of them.
pub fn submit_together(node: &dyn Node, requests: Vec<Request>, limit: Duration) -> Arc<Inbox> {
    // Two tests must not each hold one thread and wait for the other's.
    static TURN: Mutex<()> = Mutex::new(());

    let _turn = TURN.lock();
    let stop = |runtime: Handle| {
        let ((on_stop, stopped), (resume, resumed)) = (mpsc::channel(), mpsc::channel::<()>());
        runtime.spawn(async move { on_stop.send(()).map(|()| resumed.recv()) });
        let _ = stopped.recv();
        resume
    };
    let _stopped: Vec<_> = ringlock::unstable::shared_runtimes()
        .into_iter()
        .map(stop)
        .collect();
    let inbox = Inbox::new(requests.len());
    for (index, request) in requests.into_iter().enumerate() {
        node.submit(request, now() + limit, inbox.slot(index));
    }
    inbox
}

/// Returns a handle for sending requests to the node without a router.
pub fn direct(node: &TestNode) -> Box<dyn Node> {
    match node {
        TestNode::Memory(node) => Box::new(node.clone()),
        TestNode::Redis(server) => {
            let node = RedisNode::new(&server.url(), RedisOptions::default());
            Box::new(node.expect("a node"))
        }
    }
}

/// Returns the node's status. Panics if the node does not report it.
pub async fn status(node: &dyn Node) -> NodeStatus {
    match ask(node, Request::Status, DEADLINE_MARGIN).await {
        Ok(Reply::Status(status)) => *status,
        other => panic!("{other:?}"),
    }
}

/// Quarantines a node in any state under this nonce.
pub async fn quarantine_as(node: &dyn Node, nonce: &str) {
    let status = status(node).await;
    let quarantine = Request::Quarantine {
        expected_nonce: status.nonce,
        expected_view: status.serving,
        nonce: nonce.into(),
    };
    assert_eq!(
        ask(node, quarantine, DEADLINE_MARGIN).await,
        Ok(Reply::Done)
    );
}

/// How late after its deadline an answer may arrive: the machine may be busy.
pub const DEADLINE_MARGIN: Duration = Duration::from_secs(10);

/// The view that a node of [`serving`] serves.
pub const VIEW: ViewId = ViewId {
    epoch: 1,
    digest: 7,
};

/// A node that serves [`VIEW`].
pub async fn serving(url: &str, options: RedisOptions) -> RedisNode {
    let node = RedisNode::new(url, options).expect("a node");
    for request in [quarantine(), adopt()] {
        assert_eq!(ask(&node, request, DEADLINE_MARGIN).await, Ok(Reply::Done));
    }
    node
}

/// Quarantines a new node.
pub fn quarantine() -> Request {
    Request::Quarantine {
        expected_nonce: None,
        expected_view: None,
        nonce: "n".into(),
    }
}

/// Makes a quarantined node serve [`VIEW`].
pub fn adopt() -> Request {
    Request::Adopt {
        view: VIEW,
        document: "a document".into(),
        nonce: "n".into(),
    }
}

/// Requests the key for a minute.
pub fn acquire(key: &str, token: u128) -> Request {
    let minute = Duration::from_secs(60);
    Request::Acquire {
        view: VIEW,
        key: Key::new(key).expect("a key"),
        token: Token::new(token, None),
        ttl: Ttl::new(minute, minute).expect("a ttl"),
        slot: FenceCounterId::SINGLE,
        floor: 0,
        count: 1,
    }
}

/// Returns a request that extends the lock from [`acquire`] for a minute.
pub fn extend(key: &str, token: u128, if_missing: IfMissing) -> Request {
    let minute = Duration::from_secs(60);
    Request::Extend {
        view: VIEW,
        key: Key::new(key).expect("a key"),
        token: Token::new(token, None),
        ttl: Ttl::new(minute, minute).expect("a ttl"),
        slot: FenceCounterId::SINGLE,
        floor: 0,
        if_missing,
    }
}

/// Returns a request that releases the lock from [`acquire`].
pub fn release(key: &str, token: u128) -> Request {
    Request::Release {
        key: Key::new(key).expect("a key"),
        token: Token::new(token, None),
    }
}

/// Collects the answers to many requests, and counts them.
#[derive(Debug)]
pub struct Inbox {
    state: Mutex<State>,
    complete: Notify,
}

#[derive(Debug)]
struct State {
    answers: Vec<Option<Answer>>,
    missing: usize,
    surplus: Vec<Answer>,
}

impl Inbox {
    /// Creates an inbox for `requests` requests.
    pub fn new(requests: usize) -> Arc<Self> {
        let state = State {
            answers: vec![None; requests],
            missing: requests,
            surplus: Vec::new(),
        };
        Arc::new(Self {
            state: Mutex::new(state),
            complete: Notify::new(),
        })
    }

    /// The destination of the answer to request `index`.
    pub fn slot(self: &Arc<Self>, index: usize) -> ReplyTo {
        let sink = Arc::clone(self) as Arc<dyn Sink>;
        ReplyTo::new(sink, u32::try_from(index).expect("few requests"))
    }

    /// Returns the number of unanswered requests.
    pub fn missing(&self) -> usize {
        self.state.lock().missing
    }

    /// Waits for exactly one reply per request, for at most `limit` plus [`DEADLINE_MARGIN`].
    pub async fn all(&self, limit: Duration) -> Vec<Answer> {
        if self.missing() > 0 {
            let in_time =
                tokio::time::timeout(limit + DEADLINE_MARGIN, self.complete.notified()).await;
            let missing = self.missing();
            assert!(in_time.is_ok(), "{missing} requests are unanswered");
        }
        let mut state = self.state.lock();
        let surplus = &state.surplus;
        assert!(surplus.is_empty(), "answered more than once: {surplus:?}");
        state.answers.drain(..).flatten().collect()
    }
}

impl Sink for Inbox {
    fn accept(self: Arc<Self>, ticket: u32, answer: Answer) {
        let mut state = self.state.lock();
        if let Some(second) = state.answers[ticket as usize].replace(answer) {
            state.surplus.push(second);
            return;
        }
        state.missing -= 1;
        if state.missing == 0 {
            self.complete.notify_one();
        }
    }
}
