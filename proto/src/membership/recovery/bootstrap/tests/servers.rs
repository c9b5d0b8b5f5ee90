//! Lock tables on which a test drives a bootstrap.

use super::*;

pub(super) struct Servers {
    pub(super) tables: Vec<LockTable>,
    pub(super) data_ages: Vec<Option<Duration>>,
    pub(super) clocks: Vec<Duration>,
    pub(super) now: Instant,
    pub(super) round_trip: Duration,
    nonces: u32,
}

impl Servers {
    pub(super) fn new(count: usize) -> Self {
        Self {
            tables: vec![LockTable::new("run-1"); count],
            data_ages: vec![None; count],
            clocks: vec![TODAY; count],
            now: Instant::from_nanos(1),
            round_trip: Duration::ZERO,
            nonces: 0,
        }
    }

    pub(super) fn status(&mut self, server: usize) -> NodeStatus {
        match self.tables[server].apply(self.now, &Request::Status) {
            Reply::Status(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn begin(&mut self, goal: Goal) -> Bootstrap {
        let servers = 0..goal.topology.nodes.len();
        let servers: Vec<_> = servers
            .map(|at| (NAMES[at].into(), self.status(at)))
            .collect();
        Bootstrap::new(goal, servers, self.now, TAKEOVER_DELAY, 1)
    }

    pub(super) fn observe(&mut self, bootstrap: &mut Bootstrap) {
        let reports = (0..bootstrap.servers.len()).map(|at| {
            let Reply::PriorState(prior) = self.tables[at].apply(self.now, &Request::PriorState)
            else {
                panic!("PAST has one reply");
            };
            let data_age = self.data_ages[at];
            Report {
                history: Some(History { prior, data_age }),
                status: self.status(at),
                wall_clock: Some(self.clocks[at]),
            }
        });
        let reports = reports.collect();
        bootstrap.observe(self.now - self.round_trip, self.now, TODAY, reports);
    }

    /// Runs up to the next wait or the end.
    pub(super) fn run(&mut self, bootstrap: &mut Bootstrap) -> Step {
        self.observe(bootstrap);
        for _ in 0..50 {
            let step = bootstrap.next(|| {
                self.nonces += 1;
                format!("n{}", self.nonces).into()
            });
            match step.unwrap() {
                Step::Observe => self.observe(bootstrap),
                Step::Send(at, request) => {
                    let reply = self.tables[at].apply(self.now, &request);
                    bootstrap.on_reply(self.now, at, &request, &reply);
                }
                step => return step,
            }
        }
        panic!("no progress: {bootstrap:?}");
    }

    /// Runs to the end. Returns the view and the time waited.
    pub(super) fn finish(&mut self, bootstrap: &mut Bootstrap) -> (View, Duration) {
        let began = self.now;
        loop {
            match self.run(bootstrap) {
                Step::Wait(until) => self.now = until,
                Step::Adopt(view) => {
                    for node in view.acceptors() {
                        let reply = self.tables[node.get()].apply(self.now, &adopt(&view, node));
                        assert_eq!(reply, Reply::Done);
                    }
                    return (*view, self.now.saturating_since(began));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    pub(super) fn complete(&mut self, goal: Goal) -> (View, Duration) {
        let mut bootstrap = self.begin(goal);
        self.finish(&mut bootstrap)
    }

    /// Runs up to the first wait or the end, in a process that exits then.
    pub(super) fn interrupt(&mut self, goal: Goal) -> Step {
        let mut bootstrap = self.begin(goal);
        self.run(&mut bootstrap)
    }

    /// Starts a cluster, and then replaces all its servers with empty ones.
    pub(super) fn lose(&mut self, goal: Goal) -> View {
        let (view, _) = self.complete(goal);
        self.tables.fill(LockTable::new("run-2"));
        view
    }
}
