//! The documentation names only paths, crates, items and pages that exist.
//!
//! Every Markdown file of the repository is checked. The Rust examples in them run as doctests.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::markdown::Page;
use crate::tree;
use crate::type_names::declared_name;

/// A name with one of these endings is a file of the repository. Kafka's tools and data files have
/// others.
const SOURCE_ENDINGS: [&str; 7] = [".rs", ".py", ".md", ".toml", ".patch", ".yml", ".txt"];

/// Names in the documentation that belong to other projects and do not occur in our code.
const FOREIGN_NAMES: &[&str] = &[
    "AWS_READ_TIMEOUT",
    "ClassNotFoundException",
    "ClientConfig::builder()",
    "EnvironmentFile",
    "ErrorsPerSec",
    "EventQueueProcessingTimeMs",
    "LLVM_COV",
    "LLVM_PROFDATA",
    "LimitNOFILE",
    "namespaceSelector",
    "NoSuchAlgorithmException",
    "NoSuchProviderException",
    "NotEnoughReplicasException",
    "OnDelete",
    "RUST_TEST_THREADS",
    "SunX509",
    "repository",
];

fn pages() -> Vec<Page> {
    let files = tree::files(&tree::root(), "md");
    assert!(files.len() > 25, "{files:?}");
    files.iter().map(|file| Page::parse(&tree::relative_path(file), &tree::read(file))).collect()
}

#[track_caller]
fn assert_none(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

/// The files and directories of the repository.
struct Paths(Vec<PathBuf>);

impl Paths {
    fn of_repository() -> Paths {
        let all = tree::paths(&tree::root());
        Paths(all.iter().map(|path| tree::relative_path(path).into()).collect())
    }

    /// Whether a word claims to be a path in the repository. Patterns and absolute paths do not.
    fn is_path(&self, word: &str) -> bool {
        let is_plain = word.chars().all(|it| it.is_ascii_alphanumeric() || "_-./".contains(it));
        if !is_plain || word.starts_with('/') || word.starts_with("target/") {
            return false;
        }

        let is_source = |ending: &&str| word.ends_with(ending) && word != *ending;
        let starts_in_repository = word.split_once('/').is_some_and(|(first, _)| {
            first.starts_with("quorate-") || self.0.iter().any(|path| path == Path::new(first))
        });
        SOURCE_ENDINGS.iter().any(is_source) || starts_in_repository
    }

    /// Whether a path below `directory` ends with `name`. Pages abbreviate paths to their last
    /// parts.
    fn contains(&self, directory: &str, name: &str) -> bool {
        let name = name.trim_start_matches("../").trim_start_matches("./");
        self.0.iter().any(|path| path.starts_with(directory) && path.ends_with(name))
    }
}

/// The paths that a page names but that do not exist.
fn missing_paths(page: &Page, paths: &Paths) -> Vec<String> {
    let mut missing = Vec::new();

    // In "`quorate-engine` `limits.rs`, `panics.rs`" both files are in that crate.
    let mut directory = String::new();
    let mut previous = "";
    for span in &page.spans {
        let crate_directory = format!("crates/{previous}");
        if span.text_before == " " && paths.0.contains(&PathBuf::from(&crate_directory)) {
            directory = crate_directory;
        } else if span.text_before != ", " {
            directory.clear();
        }
        previous = &span.code;

        for word in span.code.split_whitespace().filter(|word| paths.is_path(word)) {
            if !paths.contains(&directory, word) {
                missing.push(word.to_owned());
            }
        }
    }

    // Commands also name files of their user, which have no directory of ours.
    for word in page.block_lines.iter().flat_map(|line| line.split_whitespace()) {
        if word.contains('/') && paths.is_path(word) && !paths.contains("", word) {
            missing.push(word.to_owned());
        }
    }
    missing
}

/// The package, example and test target in a cargo command that do not exist.
fn missing_cargo_targets(command: &str) -> Vec<String> {
    let words: Vec<&str> = command.split_whitespace().skip_while(|word| *word != "cargo").collect();
    // A value in capitals is a placeholder.
    let options = words.windows(2).filter(|pair| !pair[1].starts_with(char::is_uppercase));

    let all_packages = tree::packages();
    let mut selected = Vec::new();
    let mut missing = Vec::new();
    for pair in options {
        let option = pair[0];
        let name = pair[1];
        let directory = match option {
            "--test" => "tests",
            "--bench" => "benches",
            "--example" => "examples",
            "cargo" => {
                selected.clear();
                continue;
            }
            "-p" => {
                match all_packages.iter().find(|(package, _)| package == name) {
                    Some(package) => selected.push(package.clone()),
                    None => missing.push(pair.join(" ")),
                }
                continue;
            }
            _ => continue,
        };

        let packages = if selected.is_empty() { &all_packages } else { &selected };
        let has_target = |(_, path): &(String, PathBuf)| {
            let discovered = path.join(directory).join(name);
            let declared = format!("[[{}]]\nname = \"{name}\"", option.trim_start_matches('-'));
            let manifest = tree::read(&path.join("Cargo.toml"));
            let has_file =
                discovered.with_extension("rs").exists() || discovered.join("main.rs").exists();
            let is_discovery_on = !manifest.contains(&format!("auto{directory} = false"));
            (has_file && is_discovery_on) || manifest.contains(&declared)
        };
        if !packages.iter().any(has_target) {
            missing.push(pair.join(" "));
        }
    }
    missing
}

/// The identifiers in a source file. Comments are left out, because they can be as stale as a page.
struct Source {
    path: String,
    identifiers: BTreeSet<String>,
    /// Functions, constants, variants and fields.
    members: BTreeSet<String>,
}

impl Source {
    fn parse(path: &str, text: &str) -> Source {
        let mut identifiers = BTreeSet::new();
        let mut members = BTreeSet::new();
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
            let words: Vec<&str> =
                line.split(|it| !is_identifier_char(it)).filter(|word| !word.is_empty()).collect();
            identifiers.extend(words.iter().map(|word| word.to_string()));

            // A variant begins its line.
            let variant = words.first().filter(|word| word.starts_with(char::is_uppercase));
            let is_definition = |pair: &&[&str]| matches!(pair[0], "fn" | "const" | "type" | "pub");
            let defined = words.windows(2).filter(is_definition).map(|pair| &pair[1]);
            members.extend(defined.chain(variant).map(|word| word.to_string()));
        }
        Source { path: path.to_owned(), identifiers, members }
    }

    fn all() -> Vec<Source> {
        let is_code = |path: &PathBuf| {
            let is_script = || path.extension().is_none() && tree::is_script(path);
            path.extension().is_some_and(|it| it == "rs" || it == "py" || it == "toml")
                || is_script()
                || path.ends_with("deploy/monitoring/alerts.yml")
        };
        // This file has names that do not exist, as examples.
        let files = tree::paths(&tree::root()).into_iter().filter(|path| !path.ends_with(file!()));
        let parse = |path: PathBuf| Source::parse(&tree::relative_path(&path), &tree::read(&path));
        files.filter(is_code).map(parse).collect()
    }
}

fn is_identifier_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || char == '_'
}

/// The segments of the item that a span names: `Raft`, `Raft::append`, `tick_interval()`,
/// `log_tests!`. `None` for other code.
fn named_item(code: &str) -> Option<Vec<&str>> {
    let name = code.split(['(', '!', '<']).next()?;
    let segments: Vec<&str> = name.split("::").collect();
    let is_identifier = |segment: &&str| {
        segment.starts_with(char::is_alphabetic) && segment.chars().all(is_identifier_char)
    };
    segments.iter().all(is_identifier).then_some(segments)
}

/// Whether the sources have an item. This does not resolve names as the compiler does: each segment
/// must occur in the crate that the path begins with, and a member must be defined in a file that
/// names its type.
fn is_defined(segments: &[&str], sources: &[Source]) -> bool {
    // `quorate` re-exports all crates, so its items can be anywhere.
    let (directory, segments) = match segments {
        [first, rest @ ..] if first.starts_with("quorate_") && !rest.is_empty() => {
            (format!("crates/{}/", first.replace('_', "-")), rest)
        }
        _ => (String::new(), segments),
    };
    let occurs = |segment: &&str| {
        let mut in_crate = sources.iter().filter(|source| source.path.starts_with(&directory));
        in_crate.any(|source| source.identifiers.contains(*segment))
    };

    let is_member = |pair: &[&str]| {
        let is_type = pair[0].starts_with(char::is_uppercase);
        let defines = |source: &Source| {
            source.identifiers.contains(pair[0]) && source.members.contains(pair[1])
        };
        // `default` is mostly derived.
        !is_type || pair[1] == "default" || sources.iter().any(defines)
    };
    segments.iter().all(occurs) && segments.windows(2).all(is_member)
}

/// Whether a line sends its reader to a registry for one of our crates.
fn refers_to_published_crate(line: &str) -> bool {
    let phrases = [
        "crates.io/crates/quorate",
        "docs.rs/quorate",
        "cargo install quorate",
        "cargo add quorate",
    ];
    let is_dependency = line.split_once(" = ").is_some_and(|(name, value)| {
        let is_ours = name == "quorate" || name.starts_with("quorate-");
        is_ours && !value.contains("path = ") && !value.contains("git = ")
    });
    is_dependency || phrases.iter().any(|phrase| line.contains(phrase))
}

#[test]
fn paths_in_pages_exist() {
    let paths = Paths::of_repository();
    let mut problems = Vec::new();
    for page in pages() {
        for path in missing_paths(&page, &paths) {
            problems.push(format!("{} names {path}, which does not exist", page.path));
        }
    }
    assert_none(&problems);
}

#[test]
fn paths_in_comments_exist() {
    let paths = Paths::of_repository();
    let mut problems = Vec::new();
    for file in tree::rust_files(&tree::root()).iter().filter(|file| !file.ends_with(file!())) {
        let source = tree::read(file);
        let comments = source.lines().filter_map(|line| line.trim().strip_prefix("//"));
        let text: Vec<&str> = comments.map(|it| it.trim_start_matches(['/', '!']).trim()).collect();

        let page = Page::parse(&tree::relative_path(file), &text.join("\n"));
        for path in missing_paths(&page, &paths) {
            problems.push(format!("{} names {path}, which does not exist", page.path));
        }
    }
    assert_none(&problems);
}

#[test]
fn crates_and_cargo_targets_in_pages_exist() {
    let mut problems = Vec::new();
    for page in pages() {
        let spans = page.spans.iter().map(|span| &span.code);
        for code in spans.chain(&page.block_lines) {
            let is_crate_name =
                code.starts_with("quorate-") && !code.contains([' ', '/', '.', '*']);
            let command = if is_crate_name { &format!("cargo -p {code}") } else { code };
            for target in missing_cargo_targets(command) {
                problems.push(format!("{} names `{target}`, which does not exist", page.path));
            }
        }
    }
    assert_none(&problems);
}

#[test]
fn types_and_functions_in_pages_exist() {
    let sources = Source::all();
    let mut problems = Vec::new();
    let mut checked = 0;
    // The changelog has to name the items that are removed.
    for page in pages().into_iter().filter(|page| page.path != "CHANGELOG.md") {
        for span in page.spans.iter().filter(|span| !FOREIGN_NAMES.contains(&span.code.as_str())) {
            let Some(segments) = named_item(&span.code) else {
                continue;
            };
            checked += 1;
            if !is_defined(&segments, &sources) {
                problems
                    .push(format!("{} names `{}`, which is not in the code", page.path, span.code));
            }
        }
    }
    assert!(checked > 200, "only {checked} names were found");
    let hint = "A name of another project belongs in FOREIGN_NAMES.";
    assert!(problems.is_empty(), "\n{}\n{hint}\n", problems.join("\n"));
}

#[test]
fn rustdoc_finds_each_of_kafkas_classes_on_the_type_that_the_table_names() {
    let page = tree::read(&tree::root().join("docs/kafka-classes.md"));
    let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("| `")).collect();
    assert!(rows.len() > 20, "only {} rows were found", rows.len());

    for row in rows {
        let row = row.replace('`', "");
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [_, classes, name, package, ..] = cells[..] else { panic!("{row}") };

        // The attributes of a type are in the same paragraph as its declaration.
        let files = tree::rust_files(&tree::root().join("crates").join(package).join("src"));
        let source: String = files.iter().map(|file| tree::read(file)).collect();
        let module = format!("pub mod {name};");
        let declares = |paragraph: &&str| {
            paragraph.lines().any(|it| declared_name(it) == Some(name) || it == module)
        };
        let item = source.split("\n\n").find(declares).unwrap_or_else(|| panic!("no type: {row}"));

        for class in classes.split(", ").filter(|class| *class != name) {
            assert!(
                item.contains(&format!("alias = \"{class}\"")),
                "{name} lacks the alias {class}"
            );
        }
    }
}

#[test]
fn links_lead_to_files_and_headings() {
    let mut problems = Vec::new();
    for page in pages() {
        for link in page.links.iter().filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let mut target = tree::root().join(&page.path);
            if !file.is_empty() {
                target.set_file_name(file);
            }

            let has_heading = || Page::parse(file, &tree::read(&target)).anchors.contains(anchor);
            if !target.exists() || (!anchor.is_empty() && !has_heading()) {
                problems.push(format!("{} links to {link}, which does not exist", page.path));
            }
        }
    }
    assert_none(&problems);
}

#[test]
fn the_guides_to_the_store_have_the_code_of_the_examples() {
    let mut files = tree::rust_files(&tree::root().join("examples/blob_store"));
    files.extend(tree::rust_files(&tree::root().join("examples/ledger")));
    files.extend(tree::rust_files(&tree::root().join("examples/job_queue")));
    files.push("examples/key_value_store.rs".into());
    files.push("examples/tests/examples/synced_log/mod.rs".into());
    assert_quotes("docs/manager.md", &files);
    assert_quotes("docs/replicated-store.md", &files);
}

/// Checks that each block of a page that is not compiled occurs in one of the files.
#[track_caller]
fn assert_quotes(page: &str, files: &[PathBuf]) {
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    let read = |path: &PathBuf| tree::read(&tree::root().join(path));
    let code = without_spaces(&files.iter().map(read).collect::<String>());

    let page = read(&page.into());
    for quote in page.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split("```").next())
    {
        assert!(code.contains(&without_spaces(quote)), "the example does not have:\n{quote}");
    }
}

#[test]
fn the_guide_to_shards_quotes_its_example() {
    let mut files = tree::rust_files(&tree::root().join("examples/sharded_store"));
    files.push("examples/tests/examples/sharded_store.rs".into());
    assert_quotes("docs/shards.md", &files);
}

#[test]
fn the_guide_to_placers_quotes_its_example() {
    assert_quotes("docs/placement.md", &["examples/hot_placer.rs".into()]);
}

#[test]
fn the_guides_to_controllers_and_drivers_quote_their_example() {
    let mut files = tree::rust_files(&tree::root().join("examples/composed"));
    files.push("examples/tests/examples/composed.rs".into());
    assert_quotes("docs/controller.md", &files);

    files.push("examples/raft_processes/src/failover/broker.rs".into());
    assert_quotes("docs/driver.md", &files);

    let example = tree::read(&tree::root().join("examples/composed/search.rs"));
    let (_header, code) = example.split_once("\n\n").unwrap();
    let page = tree::read(&tree::root().join("docs/controller.md"));
    assert!(page.contains(code), "change the page and search.rs in the same way");
}

/// The first upload to a registry removes this test; see `RELEASING.md`.
#[test]
fn no_page_claims_that_the_crates_are_published() {
    let mut problems = Vec::new();
    for page in pages() {
        let text = tree::read(&tree::root().join(&page.path));
        for line in text.lines().filter(|line| refers_to_published_crate(line)) {
            problems.push(format!("{}: the crates are not published: {line}", page.path));
        }
    }
    assert_none(&problems);
}

#[test]
fn missing_paths_are_reported() {
    let existing = ["docs", "docs/a.md", "crates/quorate-a", "crates/quorate-a/tests/b.rs", "c.rs"];
    let paths = Paths(existing.map(PathBuf::from).into());
    let text = "`tests/b.rs`, `gone.rs`, `docs/gone`, `data/1`, `/etc/x.toml`, `docs/*.md`\n\
                `quorate-a` `b.rs`, `c.rs` and `c.rs`\n\
                ```sh\ncat docs/a.md docs/b.md mine.txt\n```";
    let missing = missing_paths(&Page::parse("page.md", text), &paths);
    assert_eq!(missing, ["gone.rs", "docs/gone", "c.rs", "docs/b.md"]);
}

#[test]
fn missing_cargo_targets_are_reported() {
    let command = "cargo test -p quorate-lints --test workspace --test vectors --example NAME";
    assert_eq!(missing_cargo_targets(command), ["--test vectors"]);
    assert_eq!(missing_cargo_targets("cargo build -p quorate-gone"), ["-p quorate-gone"]);
    assert!(
        missing_cargo_targets("cargo test -p quorate-protocol -p quorate --test vectors")
            .is_empty()
    );
}

#[test]
fn the_manual_explains_each_event_of_the_log() {
    let page = tree::read(&tree::root().join("docs/operations/monitoring.md"));
    let files =
        tree::crates().into_iter().flat_map(|(_, path)| tree::rust_files(&path.join("src")));
    let source: String = files.map(|file| tree::read(&file)).collect();

    let events = source.split("event = \"").skip(1).filter_map(|rest| rest.split('"').next());
    let events: BTreeSet<&str> = events.collect();
    assert!(events.len() > 10, "{events:?}");
    for event in events {
        assert!(
            page.contains(&format!("`{event}`")),
            "docs/operations/monitoring.md lacks {event}"
        );
    }
}

#[test]
fn missing_items_are_reported() {
    let sources = [
        Source::parse("crates/quorate-a/lib.rs", "impl Raft {\npub fn append_all() {}\n// Old\n}"),
        Source::parse("crates/quorate-b/lib.rs", "enum Role {\nLeader,\n}\nfn poll() {}"),
    ];
    let exists = |code| is_defined(&named_item(code).unwrap(), &sources);
    for code in ["Raft", "Raft::append_all(x)", "Role::Leader", "quorate_b::Role", "poll()"] {
        assert!(exists(code), "{code}");
    }
    for code in ["Old", "Raft::append", "Raft::poll", "Role::Follower", "quorate_a::Role", "a_b"] {
        assert!(!exists(code), "{code}");
    }
    for code in ["Raft x", "a/B.rs", "node.id", "--json"] {
        assert_eq!(named_item(code), None, "{code}");
    }
}

#[test]
fn references_to_published_crates_are_recognized() {
    assert!(refers_to_published_crate(r#"quorate-service = "0.1""#));
    assert!(refers_to_published_crate(r#"quorate = { version = "0.1" }"#));
    assert!(refers_to_published_crate("[a](https://docs.rs/quorate-raft)"));
    assert!(!refers_to_published_crate(r#"quorate = { path = "../quorate" }"#));
    assert!(!refers_to_published_crate("cargo install --path crates/quorate-cli"));
}
