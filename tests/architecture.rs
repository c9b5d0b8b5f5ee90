//! Architecture checks. A file imports only from its own module or a lower layer, and imports have
//! no cycles. `proto` and `ring` are pure. No dependency appears in a public signature. The
//! checks that documents cite exist.
//!
//! The files are parsed, so that comments and strings do not count. Paths
//! inside macro calls are read from their tokens.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test panics where it fails, and prints what it measured"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;
use std::sync::LazyLock;

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, File, Item, Macro, UseTree, Visibility};

/// The top-level modules of `src/` by layer, lowest first. Modules in one layer do not import each
/// other.
const LAYERS: [&[&str]; 14] = [
    &["proto"],
    &["clock"],
    &["config"],
    &["error"],
    &["runtime"],
    &["telemetry"],
    &["node"],
    &["cluster"],
    &["lease"],
    &["acquire"],
    &["rebalancer"],
    &["router", "fuzzing", "guide"],
    &["blocking"],
    &["redis"],
];

/// Crates that a caller need not know. tokio and futures-core are part of the
/// public vocabulary, `ringlock_ring` is ours.
const DEPENDENCIES: [&str; 15] = [
    "forkguard",
    "futures_util",
    "gethostname",
    "humantime",
    "metrics",
    "parking_lot",
    "rand",
    "redis",
    "rustix",
    "rustls",
    "serde_json",
    "tokio_rustls",
    "toml",
    "tracing",
    "url",
];

/// Names that a pure file must not use: clocks, random numbers, iteration
/// orders that differ from run to run, I/O, threads.
const IMPURE: [&str; 21] = [
    "std::collections::HashMap",
    "std::collections::HashSet",
    "std::hash::RandomState",
    "std::collections::hash_map",
    "std::time::Instant",
    "std::time::SystemTime",
    "tokio",
    "rand",
    "getrandom",
    "rustix",
    "parking_lot",
    "redis",
    "tracing",
    "std::env",
    "std::fs",
    "std::io",
    "std::net",
    "std::process",
    "std::thread",
    "std::sync::Mutex",
    "std::sync::mpsc",
];

type Segments = Vec<String>;

/// One source file without its unit tests.
#[derive(Clone)]
struct Source {
    path: String,
    /// Its module, from the crate's root.
    module: Segments,
    /// Every path that it names; those within the crate begin with `crate`.
    paths: BTreeSet<Segments>,
    /// Public items whose signature names a dependency.
    exposed: Vec<String>,
}

impl Source {
    fn parse(path: &str, text: &str) -> Self {
        let under = path
            .split("src/")
            .last()
            .unwrap()
            .trim_start_matches("proto/model/")
            .trim_end_matches(".rs");
        let mut module: Segments = under.split('/').map(String::from).collect();
        module.retain(|part| part != "lib");
        let file: File = syn::parse_file(text).unwrap_or_else(|error| panic!("{path}: {error}"));
        let mut names = Names {
            module: module.clone(),
            ..Names::default()
        };
        names.visit_file(&file);
        let foreign = names.foreign();
        let exposed = file
            .items
            .iter()
            .flat_map(|item| exposed(item, &foreign))
            .collect();
        Self {
            path: path.into(),
            module,
            paths: names.paths,
            exposed,
        }
    }

    /// The modules of the crate that it names.
    fn imports(&self) -> impl Iterator<Item = &[String]> {
        self.paths
            .iter()
            .filter(|path| path[0] == "crate")
            .map(|path| &path[1..])
    }
}

/// Collects paths, with `super` and `self` resolved.
#[derive(Default)]
struct Names {
    module: Segments,
    paths: BTreeSet<Segments>,
}

impl Names {
    fn add(&mut self, path: &[String]) {
        let mut base = vec!["crate".to_owned()];
        let mut rest = path;
        match path.first().map(String::as_str) {
            Some("self" | "super") => base.extend(self.module.iter().cloned()),
            Some(_) => base.clear(),
            None => return,
        }
        while let Some(first @ ("self" | "super")) = rest.first().map(String::as_str) {
            if first == "super" {
                base.pop();
            }
            rest = &rest[1..];
        }
        base.extend(rest.iter().cloned());
        self.paths.insert(base);
    }

    fn add_tree(&mut self, tree: &UseTree, before: &[String]) {
        let with = |ident: &syn::Ident| [before, &[ident.to_string()]].concat();
        match tree {
            UseTree::Path(path) => self.add_tree(&path.tree, &with(&path.ident)),
            UseTree::Name(name) if name.ident == "self" => self.add(before),
            UseTree::Name(name) => self.add(&with(&name.ident)),
            UseTree::Rename(rename) => self.add(&with(&rename.ident)),
            UseTree::Glob(_) => self.add(before),
            UseTree::Group(group) => group
                .items
                .iter()
                .for_each(|tree| self.add_tree(tree, before)),
        }
    }

    fn add_tokens(&mut self, tokens: TokenStream) {
        let mut path = Segments::new();
        let mut colons = 0;
        for token in tokens {
            match token {
                TokenTree::Ident(ident) if path.is_empty() || colons == 2 => {
                    path.push(ident.to_string());
                    colons = 0;
                    continue;
                }
                TokenTree::Punct(punct) if punct.as_char() == ':' && !path.is_empty() => {
                    colons += 1;
                    continue;
                }
                TokenTree::Ident(ident) => {
                    self.add(&std::mem::replace(&mut path, vec![ident.to_string()]));
                    colons = 0;
                    continue;
                }
                TokenTree::Group(group) => self.add_tokens(group.stream()),
                _ => {}
            }
            self.add(&std::mem::take(&mut path));
            colons = 0;
        }
        self.add(&path);
    }

    /// Names that the file imports from dependencies.
    fn foreign(&self) -> BTreeSet<String> {
        let of_dependency =
            |path: &&Segments| path.len() > 1 && DEPENDENCIES.contains(&path[0].as_str());
        self.paths
            .iter()
            .filter(of_dependency)
            .filter_map(|path| path.last().cloned())
            .collect()
    }
}

impl<'a> Visit<'a> for Names {
    fn visit_item(&mut self, item: &'a Item) {
        if let Item::Mod(module) = item {
            if is_test(&module.attrs) {
                return;
            }
            self.module.push(module.ident.to_string());
            visit::visit_item(self, item);
            self.module.pop();
        } else {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &'a syn::ItemUse) {
        self.add_tree(&item.tree, &[]);
    }

    fn visit_path(&mut self, path: &'a syn::Path) {
        let segments: Segments = path
            .segments
            .iter()
            .map(|segment| segment.ident.to_string())
            .collect();
        self.add(&segments);
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &'a Macro) {
        self.add_tokens(call.tokens.clone());
        visit::visit_macro(self, call);
    }
}

fn is_test(attributes: &[Attribute]) -> bool {
    let is_test = |attribute: &Attribute| {
        let list = attribute.meta.require_list();
        attribute.path().is_ident("cfg") && list.is_ok_and(|list| list.tokens.to_string() == "test")
    };
    attributes.iter().any(is_test)
}

/// Whether a public item, or a public part of it, names a dependency's type.
fn exposed(item: &Item, foreign: &BTreeSet<String>) -> Vec<String> {
    let is_public = |visibility: &Visibility| matches!(visibility, Visibility::Public(_));
    let mut found = Vec::new();
    let mut check = |name: &dyn ToString, visit: &dyn Fn(&mut Names)| {
        let mut names = Names::default();
        visit(&mut names);
        let shows = |path: &Segments| {
            path.len() > 1 && DEPENDENCIES.contains(&path[0].as_str())
                || path.len() == 1 && foreign.contains(&path[0])
        };
        if names.paths.iter().any(shows) {
            found.push(name.to_string());
        }
    };
    match item {
        Item::Fn(item) if is_public(&item.vis) => {
            check(&item.sig.ident, &|names| names.visit_signature(&item.sig))
        }
        Item::Struct(item) if is_public(&item.vis) => {
            check(&item.ident, &|names| names.visit_generics(&item.generics));
            for field in item.fields.iter().filter(|field| is_public(&field.vis)) {
                check(&item.ident, &|names| names.visit_type(&field.ty));
            }
        }
        Item::Enum(item) if is_public(&item.vis) => {
            check(&item.ident, &|names| names.visit_item_enum(item))
        }
        Item::Trait(item) if is_public(&item.vis) => {
            for part in &item.items {
                if let syn::TraitItem::Fn(part) = part {
                    check(&part.sig.ident, &|names| names.visit_signature(&part.sig));
                }
            }
        }
        Item::Type(item) if is_public(&item.vis) => {
            check(&item.ident, &|names| names.visit_type(&item.ty))
        }
        Item::Use(item) if is_public(&item.vis) => {
            check(&"use", &|names| names.visit_item_use(item))
        }
        Item::Impl(item) if item.trait_.is_none() => {
            for part in &item.items {
                if let syn::ImplItem::Fn(part) = part
                    && is_public(&part.vis)
                {
                    check(&part.sig.ident, &|names| names.visit_signature(&part.sig));
                }
            }
        }
        _ => {}
    }
    found
}

/// Imports of another module that is not in a lower layer.
fn upward(source: &Source) -> Vec<String> {
    let layer = |module: &str| LAYERS.iter().position(|modules| modules.contains(&module));
    let Some(own) = source.module.first() else {
        return Vec::new();
    };
    let wrong = source.imports().filter(|path| {
        path.first().is_some_and(|module| {
            module != own
                && layer(module).is_some_and(|other| layer(own).is_none_or(|own| other >= own))
        })
    });
    wrong.map(|path| path.join("::")).collect()
}

/// The impure names in a pure file.
fn impure(source: &Source) -> Vec<String> {
    let names = source.paths.iter().map(|path| path.join("::"));
    let is_impure = |name: &String| {
        let is_under = |impure: &&str| format!("{name}::").starts_with(&format!("{impure}::"));
        IMPURE.iter().any(is_under)
    };
    names.filter(is_impure).collect()
}

/// Import cycles between files. A file and its child modules count as one for
/// each other.
fn circle(sources: &[Source]) -> Option<String> {
    let modules: BTreeSet<&[String]> = sources.iter().map(|source| &*source.module).collect();
    let mut imports = BTreeMap::new();
    for source in sources {
        let own = &*source.module;
        let named = source.imports().filter_map(|path| {
            (1..=path.len())
                .rev()
                .map(|len| &path[..len])
                .find(|path| modules.contains(path))
        });
        let others = named.filter(|other| !own.starts_with(other) && !other.starts_with(own));
        imports.insert(own, others.collect::<BTreeSet<_>>());
    }
    // A module that imports nothing of the rest is at the bottom; it is
    // removed.
    while let Some(bottom) = imports
        .iter()
        .find(|(_, named)| named.is_empty())
        .map(|(&module, _)| module)
    {
        imports.remove(bottom);
        imports.values_mut().for_each(|named| {
            named.remove(bottom);
        });
    }
    let left: Vec<String> = imports.keys().map(|module| module.join("::")).collect();
    (!left.is_empty()).then(|| left.join(", "))
}

/// Parses the files below `folder`.
fn sources(folder: &str) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders = vec![root.join(folder)];
    let mut sources = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let path = path.strip_prefix(root).unwrap().to_str().unwrap();
                sources.push(Source::parse(path, &text));
            }
        }
    }
    sources.sort_by(|a, b| a.path.cmp(&b.path));
    sources
}

fn library() -> Vec<Source> {
    let mut sources = sources("src");
    sources.retain(|source| !source.path.starts_with("src/bin/"));
    sources
}

/// All findings of `check`, file by file.
fn findings(sources: &[Source], check: impl Fn(&Source) -> Vec<String>) -> String {
    let mut text = String::new();
    for source in sources {
        for finding in check(source) {
            let _ = writeln!(text, "{}: {finding}", source.path);
        }
    }
    text
}

#[test]
fn imports_point_down_and_have_no_cycles() {
    let sources = library();
    let imports: usize = sources.iter().map(|source| source.imports().count()).sum();
    assert!(sources.len() > 80 && imports > 500, "{imports} imports");
    assert_eq!(findings(&sources, upward), "");
    assert_eq!(circle(&sources), None);
    for other in ["proto/src", "ring/src", "benches/harness/src"] {
        assert_eq!(circle(&self::sources(other)), None);
    }
}

#[test]
fn the_engine_of_the_model_imports_only_itself() {
    let engine = sources("proto/model/engine");
    assert!(engine.len() > 10, "{} files", engine.len());
    let outside = |source: &Source| {
        let paths = source
            .imports()
            .filter(|path| path.first().is_some_and(|top| top != "engine"));
        paths.map(|path| path.join("::")).collect()
    };
    assert_eq!(findings(&engine, outside), "");
}

#[test]
fn proto_and_ring_are_pure() {
    let mut proto = sources("proto/src");
    assert!(proto.len() > 10, "{} files", proto.len());
    // Conversions for the crate `redis`, which does no I/O there.
    proto.retain(|source| source.path != "proto/src/lease/redis.rs");
    assert_eq!(findings(&proto, impure), "");
    assert_eq!(findings(&sources("ring/src"), impure), "");
}

/// Only `telemetry` keeps subscribers, loggers and recorders off the threads that renew.
#[test]
fn only_telemetry_calls_the_applications_observers() {
    let observers = |source: &Source| {
        let paths = source.paths.iter().filter(|path| path.len() > 1);
        let crates = ["log", "metrics", "metrics_0_24", "tracing", "tracing_core"];
        let paths = paths.filter(|path| crates.contains(&&*path[0]));
        paths.map(|path| path.join("::")).collect::<Vec<_>>()
    };
    let mut users = library();
    users.retain(|source| !observers(source).is_empty());
    let users: Vec<_> = users.iter().map(|source| &source.path).collect();
    let expected = [
        "src/runtime/application.rs",
        "src/telemetry/emit.rs",
        "src/telemetry/events.rs",
        "src/telemetry/span.rs",
    ];
    // `telemetry/handles.rs` names the `metrics` crates only as arguments of a macro.
    assert_eq!(users, expected);
}

#[test]
fn no_dependency_shows_in_a_public_signature() {
    let mut library = library();
    // The crate `redis` is what this part is for.
    library.retain(|source| source.module.first().is_none_or(|top| top != "redis"));
    for sources in [library, sources("proto/src"), sources("ring/src")] {
        assert_eq!(findings(&sources, |source| source.exposed.clone()), "");
    }
}

fn read(path: &str) -> Option<String> {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).ok()
}

/// The names in a text of Markdown, and other code.
fn code(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The source of the protocol's model.
static MODEL: LazyLock<String> = LazyLock::new(|| {
    let text = |source: Source| read(&source.path).unwrap();
    sources("proto/model").into_iter().map(text).collect()
});

fn exists(named: &Named<'_>) -> bool {
    match named {
        Named::Scenario(name) => ["Scenario", "PermitScenario", "Sealers"]
            .iter()
            .any(|kind| MODEL.contains(&format!("const {name}: {kind} = "))),
        Named::Property(name) => MODEL.contains(&format!("Self::{name} => ")),
        Named::Mutant { mutant, scenario } => MODEL.contains(&format!(": {mutant} in {scenario},")),
        Named::Simulated(mutant) => read("proto/tests/simulation/mutants.rs")
            .is_some_and(|text| text.contains(&format!("    {mutant},"))),
        Named::Test { path, test: None } => {
            Path::new(env!("CARGO_MANIFEST_DIR")).join(path).exists()
        }
        Named::Test {
            path,
            test: Some(test),
        } => read(path).is_some_and(|text| {
            // The scenes of `tests/fork.rs` are named by texts.
            [format!("fn {test}("), format!("\"{test}\",")]
                .iter()
                .any(|form| text.contains(form))
        }),
    }
}

/// The names of this text that are none of a test, a mutant or a file.
fn missing(text: &str) -> Vec<&str> {
    let names = code(text).filter(|name| named(name).is_some_and(|named| !exists(&named)));
    names.collect()
}

/// The rules and claims of `docs/PROTOCOL.md`, each with the names that it has in
/// brackets: what fails without it.
fn rules(text: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    text.split("\n- **").skip(1).filter_map(|item| {
        let (id, rule) = item.split("\n\n").next()?.split_once("** ")?;
        let mut is_in_brackets = false;
        let mut names = Vec::new();
        for (index, part) in rule.split('`').enumerate() {
            if index % 2 == 1 {
                names.extend(is_in_brackets.then_some(part));
            } else if let Some(bracket) = part.rfind(['[', ']']) {
                is_in_brackets = part[bracket..].starts_with('[');
            }
        }
        Some((id, names))
    })
}

/// What is wrong with the names of a rule. Assumptions (D1, …) have none.
fn unheld((id, names): (&str, Vec<&str>)) -> Vec<String> {
    if names.is_empty() && !id.starts_with('D') {
        return vec![format!("{id}: nothing fails without it")];
    }
    let is_missing = |name: &&str| !held_by(name).is_some_and(|named| exists(&named));
    let missing = names.into_iter().filter(is_missing);
    missing.map(|name| format!("{id}: {name}")).collect()
}

/// Each rule of the protocol names what fails without it, and that exists. So do the
/// tests, files and mutants that other documents name.
#[test]
fn every_check_that_a_rule_cites_exists() {
    let protocol = read("docs/PROTOCOL.md").unwrap();
    let rules: Vec<_> = rules(&protocol).collect();
    println!("{} rules", rules.len());
    assert!(rules.len() > 150, "only {} were recognised", rules.len());
    let ids: BTreeSet<&str> = rules.iter().map(|(id, _)| *id).collect();
    assert_eq!(ids.len(), rules.len(), "a number stands for two rules");
    let wrong = rules.into_iter().flat_map(unheld);
    assert_eq!(wrong.collect::<Vec<_>>(), [""; 0]);
    let others = [
        "docs/evidence/README.md",
        "docs/tla/README.md",
        "docs/guide/guarantees.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
    ];
    for path in others {
        assert_eq!(missing(&read(path).unwrap()), [""; 0], "{path}");
    }
    assert_eq!(missing(&protocol), [""; 0]);
}

#[test]
fn the_guide_states_every_assumption_of_the_protocol() {
    let protocol = read("docs/PROTOCOL.md").unwrap();
    let guide = read("docs/guide/guarantees.md").unwrap();
    let assumptions: Vec<&str> = rules(&protocol)
        .map(|(id, _)| id)
        .filter(|id| id.starts_with('D'))
        .collect();
    assert!(assumptions.len() > 10, "{assumptions:?}");
    let count = (1..).take_while(|rule| guide.contains(&format!("\n{rule}. **")));
    let known: Vec<_> = count.map(|rule| format!("rule {rule}")).collect();
    let mut covered = BTreeSet::new();
    for row in protocol.lines().filter_map(|it| it.strip_prefix("| ")) {
        let Some((ids, places)) = row.split_once(" | ") else {
            continue;
        };
        if ids.split(", ").all(|id| assumptions.contains(&id)) {
            // The test of the documents follows the links.
            for place in places.trim_end_matches(" |").split("; ") {
                let is_rule = known.iter().any(|it| it == place);
                assert!(is_rule || place.contains("](guide/"), "{row}");
            }
            covered.extend(ids.split(", "));
        }
    }
    for id in assumptions {
        assert!(covered.contains(id), "{id}");
    }
}

/// What a document names.
#[derive(Debug, PartialEq)]
enum Named<'t> {
    /// A scenario of the model.
    Scenario(&'t str),
    /// A claim that the model checks.
    Property(&'t str),
    /// A mutant of the model, and the scenario that catches it.
    Mutant { mutant: &'t str, scenario: &'t str },
    /// A mutant of the simulation.
    Simulated(&'t str),
    /// A file, or a test in it.
    Test { path: String, test: Option<&'t str> },
}

fn is_camel(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_uppercase())
        && word.contains(|other: char| other.is_ascii_lowercase())
}

fn is_scenario(word: &str) -> bool {
    word.bytes().all(|it| it.is_ascii_uppercase() || it == b'_')
}

/// What a name in the brackets of a rule stands for. Elsewhere some of these words are
/// requests or fields.
fn held_by(name: &str) -> Option<Named<'_>> {
    let test = |path: String| Some(Named::Test { path, test: None });
    match name {
        "sim" => test("proto/tests/simulation".into()),
        "fairness" | "fork" => test(format!("tests/{name}.rs")),
        _ if is_scenario(name) => Some(Named::Scenario(name)),
        _ => named(name).or_else(|| is_camel(name).then_some(Named::Property(name))),
    }
}

/// `None`: something else, such as a request or a field.
fn named(name: &str) -> Option<Named<'_>> {
    if let Some(mutant) = name.strip_prefix("sim ").filter(|mutant| is_camel(mutant)) {
        return (mutant != "Mutant").then_some(Named::Simulated(mutant));
    }
    let (path, test) = match name.split_once(": ") {
        Some((path, test)) => (path, Some(test)),
        None => (name, None),
    };
    let (first, rest) = path.split_once('/')?;
    if is_camel(first) && is_scenario(rest) {
        let (mutant, scenario) = (first, rest);
        // The pattern of all of them, in the legend.
        return (scenario != "NAME").then_some(Named::Mutant { mutant, scenario });
    }
    if path.contains(['{', '…', ' ']) {
        return None;
    }
    let path = match (first, rest.split('/').next()) {
        ("src" | "tests" | "ring" | "benches", _) | ("proto", Some("src" | "tests" | "model")) => {
            path.to_owned()
        }
        ("proto", _) => format!("proto/src/{rest}"),
        _ if path.ends_with(".rs") => format!("src/{path}"),
        ("api" | "redis" | "cluster" | "cli", _) => format!("tests/{path}.rs"),
        _ => return None,
    };
    Some(Named::Test { path, test })
}

#[test]
fn cited_names_are_recognized() {
    let (mutant, scenario) = ("NoViewCheck", "VIEWS");
    for (name, is) in [
        ("NoViewCheck/VIEWS", Named::Mutant { mutant, scenario }),
        ("sim AnyNonce", Named::Simulated("AnyNonce")),
        (
            "proto/lease.rs: ttl_bounds",
            Named::Test {
                path: "proto/src/lease.rs".into(),
                test: Some("ttl_bounds"),
            },
        ),
        (
            "redis/hostile/shifted",
            Named::Test {
                path: "tests/redis/hostile/shifted.rs".into(),
                test: None,
            },
        ),
    ] {
        assert_eq!(named(name), Some(is));
    }
    let held = |text| rules(text).flat_map(unheld).collect::<Vec<_>>();
    assert_eq!(
        held(
            "\n- **N1** `KEPT` answers `x[j]`. [`SINGLE`, `TokenPerClient/OVERTAKING`;\n  \
             `redis/clocks`; L1 in `LATE`]\n- **S1** It holds. [`Exclusion`; `sim`]\n- **D1** Assumed."
        ),
        [""; 0]
    );
    assert_eq!(
        held(
            "\n- **N1** A node answers `KEPT`.\n- **N2** It is so. [`MADE`, `api/none: x`, `Kept`]"
        ),
        [
            "N1: nothing fails without it",
            "N2: MADE",
            "N2: api/none: x",
            "N2: Kept"
        ]
    );
    for name in [
        "KEPT",
        "now < old `valid_until`",
        "t0 + ttl",
        "epoch/digest",
    ] {
        assert_eq!(named(name), None, "{name}");
    }
}

#[test]
fn the_checks_find_known_violations() {
    let source = Source::parse;
    let proto = source(
        "src/proto/acquire.rs",
        "use crate::{proto::time::Instant, router::Router as R};\n\
         // crate::lease in a comment\n\
         const TEXT: &str = \"crate::lease\";\n\
         fn f() { super::super::lease::open(); super::machine::on(); m!(a, crate::node::x(b)) }\n\
         #[cfg(test)]\nmod tests { use crate::cluster; }",
    );
    assert_eq!(upward(&proto), ["lease::open", "node::x", "router::Router"]);
    let node = source(
        "src/node/redis/reader.rs",
        "use super::super::memory; use crate::clock;",
    );
    assert_eq!(upward(&node), [""; 0]);
    let same_row = source("src/router.rs", "use crate::guide::x;");
    assert_eq!(upward(&same_row), ["guide::x"]);

    let pure = source(
        "src/proto/time.rs",
        "use std::{time::{Duration, Instant}, collections::BTreeMap};\n\
         fn f(rand: u8) -> crate::proto::time::Instant { rand::random() }\n\
         fn g<'a>(c: char) -> bool { c == '\"' && std::fs::exists() }",
    );
    assert_eq!(
        impure(&pure),
        ["rand::random", "std::fs::exists", "std::time::Instant"]
    );

    let public = source(
        "src/node.rs",
        "use redis::{Value, Client};\n\
         pub fn f(client: &Client) -> u8 { 0 }\n\
         pub(crate) fn g(client: &Client) {}\n\
         pub struct S { pub a: u8, b: Client, pub c: Option<url::Url> }\n\
         pub enum E { A(u8), B(Value) }\n\
         pub trait T { fn h(&self) -> Result<(), toml::de::Error>; }\n\
         pub fn fine(f: impl Fn(u8) -> u8) -> Vec<u8> { Client::new() }\n\
         impl S { pub fn i(self) -> Client { x } fn j(self) -> Client { x } }\n\
         pub use redis::Cmd;",
    );
    assert_eq!(public.exposed, ["f", "S", "E", "h", "i", "use"]);

    let a = || source("src/proto/a.rs", "use super::b::B;");
    let b = source("src/proto/b.rs", "use crate::proto::c;");
    let c = source("src/proto/c.rs", "fn f() { super::a::A::new() }");
    assert_eq!(
        circle(&[a(), b, c]).as_deref(),
        Some("proto::a, proto::b, proto::c")
    );
    let b = source("src/proto/b.rs", "use std::fmt;");
    assert_eq!(circle(&[a(), b]), None);
}
