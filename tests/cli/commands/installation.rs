//! CLI output for packagers and shells: version, completions and man pages.

use std::collections::BTreeSet;
use std::process::Command;

use crate::support::testbed::Testbed;

/// The commands that the help lists.
fn commands(testbed: &Testbed) -> Vec<String> {
    let help = testbed.run(&["--help"]).stdout;
    let lines = help
        .lines()
        .skip_while(|line| *line != "Everyday commands:")
        .skip(1);
    let lines = lines.take_while(|line| *line != "Options:");
    // What is indented further continues a description.
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names: Vec<String> = names.filter(|it| !it.is_empty()).map(Into::into).collect();
    assert!(names.len() > 15, "{help}");
    names
}

#[test]
fn the_guide_has_every_command() {
    let chapter = include_str!("../../../docs/guide/reference.md");
    let rows = chapter
        .lines()
        .skip_while(|line| !line.contains("`ringlock …`"));
    let rows = rows.skip(2).map_while(|line| line.strip_prefix("| "));
    let named = rows.flat_map(|row| {
        let names = row
            .split(" | ")
            .next()
            .unwrap()
            .split('`')
            .skip(1)
            .step_by(2);
        names.map(|name| name.split(' ').next().unwrap().to_owned())
    });
    let commands: BTreeSet<String> = commands(&Testbed::from_servers(Vec::new(), 1))
        .into_iter()
        .collect();

    assert_eq!(named.collect::<BTreeSet<_>>(), commands);
}

#[test]
fn the_example_in_the_help_runs() {
    let testbed = Testbed::short(1, 1, 1);
    let help = testbed.run(&["--help"]).stdout;
    let example = help
        .lines()
        .skip_while(|line| *line != "Example:")
        .nth(1)
        .unwrap();
    let (before, after) = example.split_once("redis://127.0.0.1:6379").unwrap();
    let run = testbed.shell(&format!("{before}'{}'{after}", testbed.urls()[0]));
    assert_eq!((run.code, &*run.stdout), (0, "locked\n"), "{run:?}");
}

#[test]
#[cfg(all(feature = "metrics", feature = "tls"))]
fn the_version_names_the_features() {
    let testbed = Testbed::from_servers(Vec::new(), 1);
    let version = env!("CARGO_PKG_VERSION");
    let run = testbed.run(&["--version"]);
    let expected = format!("ringlock {version}\nfeatures: cli, redis, metrics, tls\n");
    assert!(run.stdout.starts_with(&expected), "{run:?}");
    assert_eq!(testbed.run(&["-V"]).stdout, format!("ringlock {version}\n"));
}

#[test]
fn every_shell_gets_the_commands() {
    let testbed = Testbed::from_servers(Vec::new(), 1);
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let script = testbed.run(&["completions", shell]).stdout;
        for command in commands(&testbed) {
            assert!(script.contains(&command), "{shell} lacks {command}");
        }
        assert!(!script.contains("exec-supervisor"), "{shell}");
    }
}

#[test]
fn bash_completes_commands_and_options() {
    let testbed = Testbed::from_servers(Vec::new(), 1);
    let script = testbed.folder.path().join("ringlock.bash");
    std::fs::write(&script, testbed.run(&["completions", "bash"]).stdout).unwrap();
    for (line, completed) in [("stat", "status"), ("status --h", "--hot --help")] {
        let words: Vec<&str> = line.split(' ').collect();
        let (count, last) = (words.len(), words[words.len() - 1]);
        let before = if count == 1 { "ringlock" } else { words[0] };
        let complete = format!(
            "source {}; COMP_WORDS=(ringlock {line}); COMP_CWORD={count}; \
             _ringlock ringlock {last} {before}; echo ${{COMPREPLY[@]}}",
            script.display()
        );
        let output = Command::new("bash")
            .args(["-c", &complete])
            .output()
            .unwrap();
        let reply = String::from_utf8(output.stdout).unwrap();
        assert_eq!(reply.trim(), completed, "{line}: {:?}", output.stderr);
    }
}

#[test]
fn every_command_has_a_manual_page() {
    let testbed = Testbed::from_servers(Vec::new(), 1);
    let folder = testbed.folder.path().join("man/man1");
    let run = testbed.run(&["man", folder.to_str().unwrap()]);
    assert_eq!((run.code, &*run.stderr), (0, ""), "{run:?}");
    let page = |name: &str| std::fs::read_to_string(folder.join(name));
    let program = page("ringlock.1").unwrap();
    assert!(program.contains("Exit codes:"), "{program}");
    for command in commands(&testbed).iter().filter(|name| *name != "help") {
        let page = page(&format!("ringlock-{command}.1")).unwrap();
        assert!(page.contains(".SH NAME"), "{page}");
    }
    assert!(page("ringlock-exec-supervisor.1").is_err());

    let file = testbed.file();
    let run = testbed.run(&["man", file.to_str().unwrap()]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("ringlock.toml"), "{run:?}");
}
