//! Parses a documentation page into commands, files and expected output.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd};

/// What a block of commands may need that a test does not have.
const NEEDS: [&str; 3] = ["checkout", "docker", "root"];

pub(crate) struct Page {
    pub(crate) name: String,
    pub(crate) steps: Vec<Step>,
}

pub(crate) enum Step {
    /// A file to write into the current folder.
    File {
        name: String,
        text: String,
    },
    Commands(Block),
}

/// A `sh` block.
pub(crate) struct Block {
    /// Where it begins, as `page:line`.
    pub(crate) location: String,
    pub(crate) commands: Vec<Line>,
    /// The output that the page shows directly behind it.
    pub(crate) shown: Option<String>,
    /// Why a test cannot run it.
    pub(crate) needs: Option<String>,
}

/// A command, of one line or several.
pub(crate) struct Line {
    pub(crate) text: String,
    /// The exit code that the page announces.
    pub(crate) code: u8,
}

impl Page {
    /// # Errors
    ///
    /// What the page says that nobody can follow.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
        Self::parse(&path.display().to_string(), &text)
    }

    pub(crate) fn parse(name: &str, text: &str) -> Result<Self, String> {
        let mut steps = Vec::new();
        // Output belongs to the commands that it follows directly.
        let mut follows_commands = false;
        let mut events = Parser::new(text).into_offset_iter();
        while let Some((event, range)) = events.next() {
            let Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(label))) = event else {
                follows_commands = false;
                continue;
            };
            let content = events.by_ref().map(|(event, _)| event);
            let content = content.take_while(|event| *event != Event::End(TagEnd::CodeBlock));
            let content: String = content
                .filter_map(|event| match event {
                    Event::Text(text) => Some(text.into_string()),
                    _ => None,
                })
                .collect();
            let line = text[..range.start].lines().count() + 1;
            let at_line = |problem: String| format!("{name}:{line}: {problem}");
            let (language, attribute) = label.split_once(' ').unwrap_or((&label, ""));
            match (language, steps.last_mut()) {
                ("sh", _) => {
                    steps.push(Step::Commands(Block {
                        location: format!("{name}:{line}"),
                        commands: commands(&content).map_err(at_line)?,
                        shown: None,
                        needs: need(attribute).map_err(at_line)?,
                    }));
                }
                ("text", Some(Step::Commands(block))) if follows_commands => {
                    block.shown = Some(content);
                }
                _ => match file(&content) {
                    Some(file) => steps.push(file),
                    None if language == "toml" => is_readable(&content).map_err(at_line)?,
                    None => {}
                },
            }
            follows_commands = language == "sh";
        }
        Ok(Self {
            name: name.to_owned(),
            steps,
        })
    }

    /// Appends `next`, which the reader follows in the same shell.
    pub(crate) fn followed_by(mut self, next: Self) -> Self {
        self.name = format!("{}, then {}", self.name, next.name);
        self.steps.extend(next.steps);
        self
    }

    pub(crate) fn blocks(&self) -> impl Iterator<Item = &Block> {
        self.steps.iter().filter_map(|step| match step {
            Step::Commands(block) => Some(block),
            Step::File { .. } => None,
        })
    }
}

/// A block whose first line is a comment with nothing but the name of a file.
fn file(content: &str) -> Option<Step> {
    let first = content.lines().next()?;
    let comment = first.strip_prefix("# ").or(first.strip_prefix("// "))?;
    let is_name = comment.contains('.') && !comment.contains(char::is_whitespace);
    is_name.then(|| Step::File {
        name: comment.to_owned(),
        text: content.to_owned(),
    })
}

/// A part of a configuration, without the nodes that a whole one has.
fn is_readable(part: &str) -> Result<(), String> {
    let config = part.parse::<ringlock::Config>();
    config.map(|_| ()).map_err(|error| format!("{error:#}"))
}

fn need(attribute: &str) -> Result<Option<String>, String> {
    if attribute.is_empty() {
        return Ok(None);
    }
    let need = attribute.strip_prefix("needs=");
    let known = need.filter(|need| NEEDS.contains(need));
    match known {
        Some(need) => Ok(Some(need.to_owned())),
        None => Err(format!(
            "`{attribute}` is none of `needs={}`",
            NEEDS.join("`, `needs=")
        )),
    }
}

/// The commands of a block. One ends where the shell has enough to run it.
fn commands(block: &str) -> Result<Vec<Line>, String> {
    let mut commands = Vec::new();
    let mut text = String::new();
    for line in block.lines() {
        text += line;
        text += "\n";
        if line.ends_with('\\') || !is_complete(&text) {
            continue;
        }
        let command = std::mem::take(&mut text);
        let is_comment = |line: &str| line.is_empty() || line.starts_with('#');
        if command.lines().all(is_comment) {
            continue;
        }
        let code = match line.rsplit_once("# exits with ") {
            Some((_, code)) => code.trim().parse().map_err(|_| format!("`{line}`"))?,
            None => 0,
        };
        let text = command.trim_end().to_owned();
        commands.push(Line { text, code });
    }
    if text.is_empty() {
        Ok(commands)
    } else {
        Err(format!("a shell does not understand `{}`", text.trim_end()))
    }
}

/// Whether a shell would run this, and not ask for more.
fn is_complete(text: &str) -> bool {
    let shell = Command::new("bash")
        .arg("-n")
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut shell = shell.expect("bash must be installed");
    let mut input = shell.stdin.take().expect("its input");
    input.write_all(text.as_bytes()).expect("bash reads it");
    drop(input);
    let output = shell.wait_with_output().expect("bash ends");
    // A here-document without its end is only a warning.
    output.status.success() && output.stderr.is_empty()
}
