//! A cluster with every kind of lock, and processes that wait.

use std::any::Any;
use std::time::Duration;

use ringlock::{Config, Router};
use tokio::runtime::Runtime;

use crate::support::testbed::{Testbed, until};

pub(crate) const LONG_KEYS: [&str; 2] = [
    "tenant/acme-corporation/invoices/1001/pdf-render-and-upload",
    "tenant/acme-corporation/invoices/2002/pdf-render-and-upload",
];

/// `slow:1` reads `rates`, has both permits of `api/bank`, leads `leader`, and holds [`LONG_KEYS`].
/// `writer:2` waits to write `rates` and for a permit. `late:3` waits to read `rates`.
pub(crate) struct Crowd {
    _held: Vec<Box<dyn Any>>,
    _runtime: Runtime,
    pub(crate) testbed: Testbed,
}

impl Crowd {
    pub(crate) fn start() -> Self {
        const WAIT: Duration = Duration::from_secs(600);
        let testbed = Testbed::new(3, 1);
        testbed.amend(
            "[router]",
            "[[permits]]\nprefix = \"api/\"\npermits = 2\n[router]\nshared_leases = true",
        );
        testbed.init();
        let runtime = Runtime::new().unwrap();
        let process = |label: &str| {
            let mut config = Config::load(testbed.file()).unwrap();
            config.router.label = Some(label.into());
            runtime.block_on(Router::connect(config)).unwrap()
        };
        let until_waiting = |key, count| {
            until("the processes wait", || {
                let json = testbed.run(&["locks", "--json", "--key", key]).json();
                json["keys"][0]["waiting"].as_array().unwrap().len() == count
            });
        };
        let [slow, writer, late] = ["slow:1", "writer:2", "late:3"].map(process);
        let held: Vec<Box<dyn Any>> = runtime.block_on(async {
            vec![
                Box::new(slow.acquire("rates").shared().note("report").await.unwrap())
                    as Box<dyn Any>,
                Box::new(slow.permits("api/bank").acquire().weight(2).await.unwrap()),
                Box::new(slow.election("leader").campaign("term").await.unwrap()),
                Box::new(slow.acquire_all(LONG_KEYS).await.unwrap()),
            ]
        });
        runtime.spawn(writer.acquire("rates").wait(WAIT).into_future());
        runtime.spawn(
            writer
                .permits("api/bank")
                .acquire()
                .wait(WAIT)
                .into_future(),
        );
        until_waiting("rates", 1);
        runtime.spawn(late.acquire("rates").shared().wait(WAIT).into_future());
        until_waiting("rates", 2);
        until_waiting("api/bank", 1);
        Self {
            _held: held,
            _runtime: runtime,
            testbed,
        }
    }
}
