//! Command lines as users have them in scripts.
//!
//! `scripts/answers.json` records the exit code and the JSON output of each line. The output may
//! gain fields, but must keep the recorded ones and their types.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Output};

use ringlock_test_support::{RENEWED_TTL, RedisServer};
use serde::Deserialize;
use serde_json::Value;
use tempfile::TempDir;

/// A server, and a folder with its configuration.
struct Shell {
    server: RedisServer,
    folder: TempDir,
}

impl Shell {
    fn new(settings: &str) -> Self {
        let shell = Self {
            server: RedisServer::start(),
            folder: tempfile::tempdir().unwrap(),
        };
        let url = shell.server.admin_url();
        let ttl = format!("{}ms", RENEWED_TTL.as_millis());
        let text = format!(
            "[router]\nttl = \"{ttl}\"\nmax_ttl = \"{ttl}\"\nview_lease = \"300ms\"\n{settings}\n\
             [[node]]\nname = \"a\"\nurl = \"{url}\"\n"
        );
        fs::write(shell.file("ringlock.toml"), text).unwrap();
        shell
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringlock"));
        command.current_dir(&self.folder).args(line.split(' '));
        command
    }

    #[track_caller]
    fn run(&self, line: &str, code: i32) -> Output {
        let output = self.command(line).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        output
    }
}

/// The plan goes to the standard output, and what it means to the standard error.
#[test]
fn a_plan_is_redirected_into_a_file() {
    let shell = Shell::new("init = \"now\"");
    shell.run("init", 0);
    let mut plan = shell.command("plan reweight a 2");
    let output = plan.stdout(File::create(shell.file("plan.json")).unwrap());
    let output = output.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let shown = String::from_utf8(output.stderr).unwrap();
    assert!(shown.contains("must answer"), "{shown}");
    shell.run("apply plan.json", 0);
    let table = shell.run("plan reweight a 3 --output table", 0).stdout;
    assert!(table.starts_with(b"from view"));
}

/// Whoever locks first starts the cluster, as the file says.
#[test]
fn exec_starts_a_cluster() {
    for settings in ["", "init = \"now\"", "init = \"wait\""] {
        let shell = Shell::new(settings);
        shell.run("exec k -- sh -c true", 0);
    }
    Shell::new("init = \"never\"").run("exec k -- true", 3);
}

#[derive(Deserialize)]
struct Recorded {
    line: String,
    code: i32,
    answer: Value,
}

/// Whether `present` has everything that `recorded` has.
fn assert_has(present: &Value, recorded: &Value, path: &str) {
    match (recorded, present) {
        (Value::Object(fields), Value::Object(own)) => {
            for (name, value) in fields {
                let path = format!("{path}.{name}");
                let own = own.get(name).unwrap_or_else(|| panic!("{path} is gone"));
                assert_has(own, value, &path);
            }
        }
        (Value::Array(items), Value::Array(own)) => {
            if let Some((first, own)) = items.first().zip(own.first()) {
                assert_has(own, first, &format!("{path}[0]"));
            }
            assert_eq!(items.is_empty(), own.is_empty(), "{path}");
        }
        (Value::Null, _) | (_, Value::Null) => assert_eq!(recorded, present, "{path}"),
        _ => {
            let kind = std::mem::discriminant(recorded);
            assert_eq!(kind, std::mem::discriminant(present), "{path}: {present}");
        }
    }
}

#[test]
fn the_json_output_keeps_its_fields() {
    let recorded: Vec<Recorded> =
        serde_json::from_str(include_str!("scripts/answers.json")).unwrap();
    let shell = Shell::new("");
    for Recorded { line, code, answer } in recorded {
        if line == "status" {
            let lock = [
                "ringlock:orders/42",
                "000000000000000000000000000000ab web-1:42",
            ];
            let lock = redis::cmd("SET")
                .arg(&lock)
                .arg(&["PX", "60000"])
                .to_owned();
            let () = lock.query(&mut shell.server.client()).unwrap();
        }
        let output = shell.run(
            &format!("--json {}", line.replace("PLAN", "plan.json")),
            code,
        );
        if line.starts_with("plan") {
            fs::write(shell.file("plan.json"), &output.stdout).unwrap();
        }
        let text = if output.stdout.is_empty() {
            output.stderr
        } else {
            output.stdout
        };
        assert_has(&serde_json::from_slice(&text).unwrap(), &answer, &line);
    }
}
