//! The first holders of a trial: one process that uses the library, and one `ringlock exec` per key.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use ringlock::{Config, Error, Router};
use ringlock_test_support::process::signal;

use crate::decisions::{polled_at, with_poll_times};
use crate::deployment::cli;
use crate::history::{Action, Ending, Form};
use crate::log::Log;

pub(super) const CONFIG_FILE: &str = "ringlock.toml";

/// The stderr of the CLI, which reports every lost lock as an error.
pub(super) const ERROR_FILE: &str = "exec.err";

/// The variable that tells a holder its directory, its number and the trial's ending.
const HOLDER: &str = "TORTURE_HOLDER";

/// A script that runs its arguments as a step that ignores SIGTERM. The last command keeps the shell alive.
const SCRIPT: &str = r#"trap '' TERM; "$@"; exit"#;

const SCRIPT_NAME: &str = "nightly-job";

const STEP_INTERVAL: Duration = Duration::from_millis(20);

/// Set when stdin is closed, which is the only reason for the work to finish.
static IS_OVER: AtomicBool = AtomicBool::new(false);

/// Returns the keys of a trial, each with the form of its first holder.
pub(super) fn keys(ending: Ending) -> impl Iterator<Item = (Form, String)> {
    let keys = |form| ["sharded", "quorum"].map(|mode| (form, format!("{mode}/{form:?}")));
    ending.forms().flat_map(keys)
}

/// A child process. It is killed on drop.
pub(super) struct Holder(Child);

impl Holder {
    pub(super) fn start_all(directory: &Path, ending: Ending) -> Vec<Self> {
        let program = std::env::current_exe().expect("this program");
        let errors = File::create(directory.join(ERROR_FILE)).expect("a file");
        let exec = |(form, key): (Form, String)| {
            let mut command = Command::new(cli::program());
            command.arg("--config").arg(directory.join(CONFIG_FILE));
            command.args(["exec", &key, "--", "sh", "-c", SCRIPT, SCRIPT_NAME]);
            command.args((form == Form::ExecSession).then_some("setsid"));
            command.arg(&program);
            command.stderr(errors.try_clone().expect("a handle"));
            command
        };
        let execs = keys(ending).filter(|(form, _)| form.is_exec());
        let commands = execs.map(exec).chain([Command::new(&program)]);
        let start = |(mut command, number): (Command, u32)| {
            let brief = serde_json::to_string(&(directory, number, ending)).expect("plain data");
            command.args(["the_holder", "--exact", "--nocapture"]);
            command.env(HOLDER, brief).env_remove("RINGLOCK_KEY");
            command.env_remove("RINGLOCK_NODES");
            command.stdin(Stdio::piped()).stdout(Stdio::null());
            Self(command.spawn().expect("a holder"))
        };
        commands.zip(1..).map(start).collect()
    }

    /// Sends SIGSTOP. The supervisor and the command of an `exec` keep running.
    pub(super) fn pause(&self) {
        signal(&self.0, "-STOP");
    }

    pub(super) fn resume(&self) {
        signal(&self.0, "-CONT");
    }

    /// Does what `pkill -KILL -f` would do, among this process and its descendants. They are all
    /// stopped first, so that none can react to the death of another.
    pub(super) fn kill_by_name(&self) {
        let has_name = |pid: &String| {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline"));
            line.is_ok_and(|it| it.contains(SCRIPT_NAME))
        };
        let mut named = process_tree(&self.0.id().to_string());
        named.retain(has_name);
        for name in ["-STOP", "-KILL"].iter().filter(|_| !named.is_empty()) {
            let status = Command::new("kill").arg(name).args(&named).status();
            status.expect("kill must be installed");
        }
    }

    pub(super) fn ask_to_stop(&mut self) {
        self.0.stdin = None;
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns `pid` and the IDs of its descendants.
fn process_tree(pid: &str) -> Vec<String> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    let lists = (threads.into_iter().flatten().flatten())
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    let children: String = lists.collect();
    let descendants = children.split_whitespace().flat_map(process_tree);
    descendants.chain([pid.to_owned()]).collect()
}

/// The main function of a holder, and of the command of an `exec`. Does nothing in any other process.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run() {
    let Ok(brief) = std::env::var(HOLDER) else {
        return;
    };
    let (directory, number, ending): (PathBuf, u32, Ending) =
        serde_json::from_str(&brief).expect("a brief");
    let log = Log::create(&directory, number);
    std::thread::spawn(|| {
        // Blocks until the parent closes stdin or dies.
        let _ = std::io::stdin().read(&mut [0]);
        IS_OVER.store(true, Ordering::Relaxed);
    });
    if let Ok(key) = std::env::var("RINGLOCK_KEY") {
        let (form, _) = keys(ending).find(|it| it.1 == key).expect("a known key");
        return with_poll_times(work(&log, form, &key)).await;
    }
    let config = Config::load(directory.join(CONFIG_FILE)).expect("a config file");
    let router = Router::connect(config).await.expect("a healthy cluster");
    let hold = async |(form, key): (Form, String)| match hold(&router, &log, form, &key).await {
        Ok(()) | Err(Error::Lost { .. }) => {}
        Err(error) => panic!("{key}: {error:#}"),
    };
    let calls = keys(ending).filter(|(form, _)| !form.is_exec());
    join_all(calls.map(|call| with_poll_times(hold(call)))).await;
    router.shutdown().await;
}

/// Works under `key`, with no option on the call.
async fn hold(router: &Router, log: &Log, form: Form, key: &str) -> Result<(), Error> {
    let work = async || work(log, form, key).await;
    let scoped = async || {
        work().await;
        Ok(())
    };
    match form {
        Form::Scope => router.scope(key, async |_| scoped().await).await,
        Form::Run => router.run(key, async |_| Ok(scoped().await?)).await,
        Form::Shared => {
            let call = router.acquire(key).shared();
            call.scope(async |_| scoped().await).await
        }
        Form::Set => {
            let call = router.acquire_all([key, &format!("{key}/other")]);
            call.scope(async |_| scoped().await).await
        }
        Form::Permit => router.permits(key).scope(async |_| scoped().await).await,
        Form::Election => {
            let election = router.election(key);
            election.scope("leader", async |_| scoped().await).await
        }
        Form::Guard => {
            let _guard = router.acquire(key).await?;
            scoped().await
        }
        Form::With => Ok(router.with(key, async |_| work().await).await?),
        Form::Exec | Form::ExecSession => unreachable!("the CLI holds that key"),
    }
}

/// Records one step after the other, and knows nothing of any lease.
async fn work(log: &Log, form: Form, key: &str) {
    while !IS_OVER.load(Ordering::Relaxed) {
        log.write(Action::Worked {
            key: key.into(),
            form,
            polled_at: polled_at(),
        });
        tokio::time::sleep(STEP_INTERVAL).await;
    }
}
