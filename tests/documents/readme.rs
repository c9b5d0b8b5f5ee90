//! Follows the README and then the tutorial, as a reader who has cloned the repository and knows
//! cargo.

use std::collections::hash_map::DefaultHasher;
use std::fs::File;
use std::hash::{Hash as _, Hasher as _};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::page::{Page, Step};
use crate::session::Session;

const CHECKOUT: &str = env!("CARGO_MANIFEST_DIR");

/// Installs programs in the development profile: optimising takes minutes.
const CARGO: &str = r#"#!/bin/sh
case $1 in
  install) shift; set -- install --debug "$@" ;;
esac
exec "$REAL_CARGO" "$@"
"#;

/// That profile as the workspace has it, so that dependencies are built once.
const PROFILE: &str = "
[profile.dev]
debug = false
debug-assertions = false
overflow-checks = true
codegen-units = 4
";

/// Makes the clone a repository, whose commit depends on nothing but its files.
const COMMIT: &str = "\
cd ringlock
export GIT_COMMITTER_DATE='2000-01-01 00:00 +0000' GIT_AUTHOR_DATE='2000-01-01 00:00 +0000'
git init --quiet
git add --all
git -c user.name=reader -c user.email=reader@localhost commit --quiet --message all";

/// Packs the published crates, and puts the others in place of the registry's.
const PACK: &str = "\
cd ringlock
cargo package --quiet --no-verify --allow-dirty -p ringlock -p ringlock-proto -p ringlock-ring
cd ..
mkdir .cargo
echo '[patch.crates-io]' >.cargo/config.toml
for crate in ../target/package/*.crate; do
  tar xzmf $crate
  name=$(basename ${crate%-*})
  echo \"$name.path = '$PWD/$(basename $crate .crate)'\" >>.cargo/config.toml
done
# The packed lock file has them from the registry.
cargo metadata --quiet --format-version 1 --manifest-path ringlock-[0-9]*/Cargo.toml >/dev/null";

/// A project of another name than the README's, with the dependencies that are here.
const PROJECT: &str = "\
cargo new --quiet other
cp ringlock/Cargo.lock other
cd other";

/// The README's first program connects to a server that the reader already has. The test starts that
/// server on another port, because the default one may belong to whoever runs the test.
const OWN_SERVER: &str = "\
```sh
redis-server --port 7005 --save '' --daemonize yes
until redis-cli -p 7005 ping; do sleep 0.1; done
```";

#[test]
fn the_readme_and_then_the_tutorial_are_followed_word_by_word() {
    let session = reader("readme").unwrap();
    follow(&session, &std::fs::read_to_string("README.md").unwrap());
}

#[test]
fn all_code_in_the_readme_is_part_of_a_program_that_is_run() {
    let statements = |code: &str| {
        let lines = code.lines().map(str::trim);
        Vec::from_iter(lines.filter(|it| !it.starts_with("//"))).join("\n")
    };
    let page = Page::read(Path::new("README.md")).unwrap();
    let readme = std::fs::read_to_string("README.md").unwrap();
    for block in readme.split("```rust\n").skip(1) {
        let code = statements(block.split("```").next().unwrap());
        let has_code = |step: &Step| matches!(step, Step::File { text, .. } if statements(text).contains(&code));
        assert!(page.steps.iter().any(has_code), "no program has:\n{code}");
    }
}

#[test]
fn the_library_builds_from_a_git_url() {
    let session = reader("git").unwrap();
    run(&session, COMMIT);
    let url = url(&session);
    run(
        &session,
        &format!("{PROJECT}\ncargo add --git {url} ringlock\ncargo check"),
    );
}

#[test]
fn library_and_program_build_from_the_packed_crates() {
    let session = reader("packed").unwrap();
    run(&session, PACK);
    run(
        &session,
        "cd ringlock-[0-9]*\ncargo check --locked --features cli",
    );
}

#[test]
#[ignore = "builds every dependency: scripts/nightly.sh runs it"]
fn the_readme_works_with_a_git_url() {
    let mut session = reader("git").unwrap();
    // cargo takes checkouts of other commits for equal: it builds them elsewhere by itself.
    session.set(
        "CARGO_BUILD_BUILD_DIR",
        session.programs().with_file_name("target"),
    );
    run(&session, COMMIT);
    let url = url(&session);
    // The page has no network, and cargo takes this URL for one.
    run(
        &session,
        &format!("{PROJECT}\ncargo add --git {url} ringlock\ncargo fetch"),
    );
    follow(&session, &readme_with(&format!("--git {url} ringlock")));
}

#[test]
#[ignore = "builds library and program once more: scripts/nightly.sh runs it"]
fn the_readme_works_with_the_packed_crates() {
    let session = reader("packed").unwrap();
    run(&session, PACK);
    let version = env!("CARGO_PKG_VERSION");
    let folder = format!("{}/ringlock-{version}", session.folder().display());
    follow(&session, &readme_with(&format!("--path {folder}")));
}

/// Where the clone is as a repository.
fn url(session: &Session) -> String {
    format!("file://{}/ringlock", session.folder().display())
}

/// The README, with the library and the program from elsewhere.
fn readme_with(source: &str) -> String {
    const CLONE: &str = "--path ../ringlock";
    let readme = std::fs::read_to_string("README.md").unwrap();
    let uses = readme.matches(CLONE).count();
    assert_eq!(uses, 2, "`cargo add` and `cargo install` have {CLONE}");
    readme.replace(CLONE, source)
}

/// Follows `readme` and then the tutorial in one shell, with whatever the README leaves behind.
fn follow(session: &Session, readme: &str) {
    let readme = readme.replace("127.0.0.1:6379", "127.0.0.1:7005");
    assert!(!readme.contains("6379"), "the default port is still used");
    let page = Page::parse("README.md", &readme).unwrap();
    let tutorial = Page::read(Path::new("docs/guide/getting_started.md")).unwrap();
    let own_server = Page::parse("the reader's server", OWN_SERVER).unwrap();
    let page = own_server.followed_by(page).followed_by(tutorial);
    let result = session.follow(&page);
    println!("{}:\n{}", page.name, crate::commands(&page));
    assert!(result.is_ok(), "{}", result.unwrap_err());
}

/// Runs what the reader need not know about, with the network.
fn run(session: &Session, script: &str) {
    let mut shell = session.command("bash");
    shell
        .args(["-ec", script])
        .env("CARGO_NET_OFFLINE", "false");
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// A reader with cargo, which finds here what it has built for the tests.
fn reader(name: &str) -> io::Result<Session> {
    let mut session = Session::within(folder(name)?)?;
    let cargo = session.programs().join("cargo");
    std::fs::write(&cargo, CARGO)?;
    std::fs::set_permissions(&cargo, PermissionsExt::from_mode(0o755))?;
    session.set("REAL_CARGO", env!("CARGO"));
    let settings = session.programs().with_file_name(".cargo");
    std::fs::create_dir(&settings)?;
    std::fs::write(settings.join("config.toml"), PROFILE)?;

    let built = Path::new(env!("CARGO_TARGET_TMPDIR")).parent();
    session.set("CARGO_BUILD_BUILD_DIR", built.unwrap_or(Path::new(".")));
    session.set(
        "CARGO_TARGET_DIR",
        session.programs().with_file_name("target"),
    );
    session.set("CARGO_INSTALL_ROOT", session.programs().with_file_name(""));
    session.set("CARGO_INCREMENTAL", "0");
    // There is no network behind the loopback addresses.
    session.set("CARGO_NET_OFFLINE", "true");
    clone(&session.folder().join("ringlock"))?;
    Ok(session)
}

/// The same folder in each run, as cargo builds a crate again in another one;
/// another one if two runs meet.
fn folder(name: &str) -> io::Result<TempDir> {
    let mut hasher = DefaultHasher::new();
    CHECKOUT.hash(&mut hasher);
    let name = format!("ringlock-{name}-{:x}", hasher.finish());
    let same = tempfile::Builder::new()
        .prefix(&name)
        .rand_bytes(0)
        .tempdir();
    same.or_else(|_| tempfile::tempdir())
}

/// What a clone of the checkout has, with changes that are not committed yet.
fn clone(folder: &Path) -> io::Result<()> {
    let mut list = Command::new("git");
    list.args([
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
    ]);
    let output = list.current_dir(CHECKOUT).output()?;
    assert!(output.status.success(), "{output:?}");
    let names = String::from_utf8_lossy(&output.stdout);
    for name in names.split_terminator('\0') {
        let (from, to) = (Path::new(CHECKOUT).join(name), folder.join(name));
        if !from.is_file() {
            continue;
        }
        std::fs::create_dir_all(to.parent().unwrap_or(folder))?;
        std::fs::copy(&from, &to)?;
        // By which cargo knows what has changed.
        File::open(&to)?.set_modified(from.metadata()?.modified()?)?;
    }
    Ok(())
}
