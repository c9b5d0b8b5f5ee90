//! The code in the guide's section on fencing, run by the databases and interpreters that it is
//! for.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ringlock::Router;
use ringlock_test_support::RedisServer;
use tempfile::TempDir;

/// The user `nobody`: PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// The SQL of a section of the chapter, in order.
fn statements(section: &str) -> Vec<String> {
    blocks(section, "sql")
}

/// The code in `language` of a section of the chapter, in order.
fn blocks(section: &str, language: &str) -> Vec<String> {
    blocks_of_page("fencing", section, language)
}

fn blocks_of_page(page: &str, section: &str, language: &str) -> Vec<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("docs/guide/{page}.md"));
    let text = fs::read_to_string(file).unwrap();
    let (_, section) = text.split_once(&format!("\n## {section}\n")).unwrap();
    let section = section.split("\n## ").next().unwrap();
    let opening = format!("```{language}\n");
    let blocks = section.split(&opening).skip(1);
    let blocks = blocks.map(|block| block.split("\n```").next().unwrap().to_owned());
    blocks.collect()
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| {
        panic!("{command:?}: {error}; scripts/check.sh installs what the tests need")
    });
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// A PostgreSQL server of its own, reached by a socket in its directory.
struct Postgres {
    programs: PathBuf,
    directory: TempDir,
}

impl Postgres {
    fn start() -> Self {
        let server = Self {
            programs: programs(),
            directory: tempfile::tempdir().unwrap(),
        };
        let path = server.directory.path();
        if fs::metadata(path).unwrap().uid() == 0 {
            chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        output(server.program("initdb").args([
            "--username=ringlock",
            "--auth=trust",
            "--no-sync",
            "--encoding=UTF8",
            "--locale=C",
        ]));
        let options = format!("-k {} -c listen_addresses= -c fsync=off", path.display());
        let log = path.join("log");
        // It returns once the server accepts connections.
        let mut start = server.program("pg_ctl");
        start.args([
            "start",
            "--wait",
            "--silent",
            "--options",
            &options,
            "--log",
        ]);
        let status = start.arg(log).stdout(Stdio::null()).status().unwrap();
        assert!(status.success());
        server
    }

    /// A program of the server on its directory.
    fn program(&self, name: &str) -> Command {
        let path = self.directory.path();
        let mut program = Command::new(self.programs.join(name));
        program.current_dir(path).env("PGDATA", path);
        if fs::metadata(path).unwrap().uid() == NOBODY {
            program.uid(NOBODY).gid(NOBODY);
        }
        program
    }

    fn client(&self) -> Command {
        let mut client = Command::new(self.programs.join("psql"));
        let path = self.directory.path();
        client.args(["--no-psqlrc", "--tuples-only", "--username=ringlock"]);
        client.args(["--variable=ON_ERROR_STOP=1", "--dbname=postgres", "--host"]);
        client.arg(path).current_dir(path);
        client
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let mut stop = self.program("pg_ctl");
        let _ = stop.args(["stop", "--silent", "--mode=immediate"]).status();
    }
}

/// The folder of the server's programs, which Debian keeps out of the path.
fn programs() -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let mut places: Vec<PathBuf> = versions
        .map(|version| version.unwrap().path().join("bin"))
        .collect();
    places.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap()));
    let is_complete = |place: &PathBuf| {
        let mut programs = ["initdb", "pg_ctl", "psql"].iter();
        programs.all(|program| place.join(program).exists())
    };
    let place = places.into_iter().find(is_complete);
    place.expect("PostgreSQL is not installed; scripts/check.sh installs it")
}

/// A database of either kind.
enum Database {
    Postgres(Postgres),
    Sqlite(TempDir),
}

impl Database {
    /// Executes a statement with its parameters. Returns how many rows it changed.
    fn execute(&self, statement: &str, parameters: &[&str]) -> usize {
        let changed = match self {
            Self::Postgres(server) => {
                let script = match parameters {
                    [] => statement.to_owned(),
                    _ => prepared(statement, parameters),
                };
                let output = output(server.client().args(["--command", &script]));
                output.split_whitespace().last().unwrap().to_owned()
            }
            Self::Sqlite(directory) => {
                let script = "import sqlite3, sys\n\
                     with sqlite3.connect(sys.argv[1]) as connection:\n    \
                     connection.execute(sys.argv[2], sys.argv[3:]).fetchall()\n    \
                     print(connection.total_changes)";
                let file = directory.path().join("data");
                let mut python = Command::new("python3");
                python.args(["-c", script]).arg(file).arg(statement);
                output(python.args(parameters)).trim().to_owned()
            }
        };
        // Statements that define tables report no number.
        changed.parse().unwrap_or_default()
    }
}

fn prepared(statement: &str, parameters: &[&str]) -> String {
    let parameters = parameters.join("','");
    format!("PREPARE write AS {statement}; EXECUTE write ('{parameters}')")
}

/// The fences of two holders of one key, the earlier one first.
async fn fences() -> [String; 2] {
    let router = Router::in_memory(3).await.unwrap();
    let mut fences = Vec::new();
    for _ in 0..2 {
        let guard = router.acquire("account/7").await.unwrap();
        fences.push(guard.fence().to_string());
        guard.release().await.unwrap();
    }
    fences.try_into().unwrap()
}

#[tokio::test]
#[cfg_attr(
    not(feature = "cli"),
    ignore = "needs programs that scripts/check.sh installs"
)]
async fn a_database_refuses_late_writes() {
    let [early, late] = fences().await;
    let [column, read, write, table, fence] = statements("PostgreSQL").try_into().unwrap();
    let sqlite = tempfile::tempdir().unwrap();
    for database in [
        Database::Postgres(Postgres::start()),
        Database::Sqlite(sqlite),
    ] {
        let run = |statement: &str, parameters: &[&str]| match &database {
            Database::Postgres(_) => database.execute(statement, parameters),
            // As the chapter says.
            Database::Sqlite(_) => database.execute(&statement.replace('$', "?"), parameters),
        };
        run(
            "CREATE TABLE account (id bigint PRIMARY KEY, balance numeric)",
            &[],
        );
        run(&column, &[]);
        run(&table, &[]);

        assert_eq!(run(&read, &["7", &early]), 1, "it creates the row");
        assert_eq!(run(&write, &["7", &early, "10"]), 1);
        // The later holder has only read, and the earlier one is refused already.
        assert_eq!(run(&read, &["7", &late]), 1);
        assert_eq!(run(&write, &["7", &early, "20"]), 0);
        let unchanged = "UPDATE account SET balance = balance WHERE balance = 10";
        assert_eq!(run(unchanged, &[]), 1, "a read keeps the balance");
        assert_eq!(run(&write, &["7", &late, "30"]), 1);
        assert_eq!(run(&read, &["7", &early]), 0);
        assert_eq!(run(&write, &["7", &early, "20"]), 0);
        let balance = "UPDATE account SET balance = balance WHERE balance = 30";
        assert_eq!(run(balance, &[]), 1, "the late write changed nothing");

        for (fence_of, changed) in [(&early, 1), (&late, 1), (&early, 0), (&late, 1)] {
            assert_eq!(run(&fence, &["account/7", fence_of]), changed);
        }
        assert_eq!(run(&fence, &["account/8", &early]), 1, "another resource");
    }
}

/// The fence's row stays locked until the transaction ends.
#[tokio::test]
#[cfg_attr(
    not(feature = "cli"),
    ignore = "needs programs that scripts/check.sh installs"
)]
async fn the_next_holder_waits_for_the_transaction_before_it() {
    let [early, late] = fences().await;
    let server = Postgres::start();
    let [_, _, _, table, fence] = statements("PostgreSQL").try_into().unwrap();
    output(server.client().args(["--command", &table]));

    let mut client = server.client();
    client.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut earlier = client.spawn().unwrap();
    let mut input = earlier.stdin.take().unwrap();
    let begin = prepared(&fence, &["account/7", &early]);
    writeln!(input, "BEGIN; {begin}; \\echo checked").unwrap();
    let replies = BufReader::new(earlier.stdout.take().unwrap());
    let mut replies = replies.lines().map(Result::unwrap);
    assert!(replies.any(|reply| reply == "checked"));

    let next = prepared(&fence, &["account/7", &late]);
    let waiting = format!("SET lock_timeout = '50ms'; {next}");
    let waiting = server.client().args(["--command", &waiting]).output();
    let refused = String::from_utf8(waiting.unwrap().stderr).unwrap();
    assert!(refused.contains("lock timeout"), "{refused}");

    writeln!(input, "COMMIT;").unwrap();
    drop(input);
    assert!(earlier.wait().unwrap().success());
    let changed = output(server.client().args(["--command", &next]));
    assert!(changed.ends_with("INSERT 0 1\n"), "{changed}");
}

#[tokio::test]
#[cfg_attr(
    not(feature = "cli"),
    ignore = "needs programs that scripts/check.sh installs"
)]
async fn a_statement_for_many_rows_skips_the_late_ones_and_locks_in_order() {
    let [early, late] = fences().await;
    let server = Postgres::start();
    let [read, write] = blocks_of_page("many_keys", "Writing a batch", "sql")
        .try_into()
        .unwrap();
    let rows = |script: &str| {
        let printed = output(
            server
                .client()
                .args(["--quiet", "--no-align", "--command", script]),
        );
        Vec::from_iter(printed.lines().map(str::to_owned))
    };
    rows("CREATE TABLE account (id bigint PRIMARY KEY, balance numeric)");
    rows(&statements("PostgreSQL")[0]);
    let all = |fence: &str| format!("{{{fence},{fence},{fence}}}");

    assert_eq!(
        rows(&prepared(&read, &["{9,8,7}", &all(&early)])),
        ["7|0", "8|0", "9|0"]
    );
    assert_eq!(
        rows(&prepared(&read, &["{8}", &format!("{{{late}}}")])),
        ["8|0"]
    );
    // The ids are returned in the order in which their rows were locked.
    assert_eq!(
        rows(&prepared(&write, &["{9,8,7}", &all(&early), "{90,80,70}"])),
        ["7", "9"]
    );
    assert_eq!(
        rows(&prepared(&read, &["{7,8,9}", &all(&early)])),
        ["7|70", "9|90"]
    );
    assert_eq!(
        rows(&prepared(&read, &["{7,8,9}", &all(&late)])),
        ["7|70", "8|0", "9|90"]
    );
}

/// Neighbors that are equal as floating-point numbers, and a pair of different lengths.
const STALE_AND_HIGHEST: [(&str, &str); 2] = [
    ("1075762176616038401", "1075762176616038402"),
    ("999999999999999999", "1000000000000000000"),
];

#[test]
#[cfg_attr(
    not(feature = "cli"),
    ignore = "needs programs that scripts/check.sh installs"
)]
fn the_comparisons_are_exact() {
    let [lua, js, shell] = ["lua", "js", "bash"].map(|it| blocks("Comparing fences", it).remove(0));
    let server = RedisServer::start();
    for (stale, highest) in STALE_AND_HIGHEST {
        for (pair, is_stale) in [
            ([stale, highest], true),
            ([highest, stale], false),
            ([stale, stale], false),
        ] {
            let mut eval = redis::cmd("EVAL");
            eval.arg(format!(
                "{lua}\nreturn tostring(is_stale(ARGV[1], ARGV[2]))"
            ));
            let in_lua: String = eval.arg(0).arg(&pair).query(&mut server.client()).unwrap();
            let js = format!("{js}\nconsole.log(`${{isStale(...process.argv.slice(1))}}`)");
            let in_js = output(Command::new("node").args(["-e", &js]).args(pair));
            let shell = format!("{shell}\nis_stale $0 $1 && echo true || echo false");
            let in_shell = output(Command::new("sh").args(["-c", &shell]).args(pair));
            let expected = is_stale.to_string();
            assert_eq!(
                [&*in_lua, in_js.trim(), in_shell.trim()],
                [&*expected; 3],
                "{pair:?}"
            );
        }
    }
}
