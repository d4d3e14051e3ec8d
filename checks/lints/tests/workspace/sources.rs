//! Rules for source files: documentation, no unsafe code, no text as a public
//! error, and no clocks, threads, I/O or random order in the deterministic crates.

use std::path::{Path, PathBuf};

use crate::tree;

/// The deterministic crates.
const DETERMINISTIC_CRATES: [&str; 15] = [
    "quorate-types",
    "quorate-protocol",
    "quorate-storage",
    "quorate-raft",
    "quorate-engine",
    "quorate-config",
    "quorate-metadata",
    "quorate-placement",
    "quorate-controller",
    "quorate-broker",
    "quorate-store",
    "quorate-client",
    "quorate-sasl",
    "quorate-node",
    "quorate-kafka-node",
];

/// The only I/O in these crates: the operating system's file system behind the `Vfs` trait, the
/// client's connections behind a feature, and the timing of placers in their test suite.
const EXEMPT_PATHS: [&str; 3] = [
    "crates/quorate-placement/src/conformance/timing.rs",
    "crates/quorate-storage/src/vfs/os.rs",
    "crates/quorate-client/src/transport/",
];

/// Identifiers that would make a run differ from its replay, with the reason.
const BANNED_IDENTIFIERS: [(&str, &str); 17] = [
    ("Instant", "time is an argument"),
    ("SystemTime", "time is an argument"),
    ("HashMap", "its order is random; use BTreeMap"),
    ("HashSet", "its order is random; use BTreeSet"),
    ("RandomState", "its seed is random"),
    ("thread_rng", "the random generator is an argument"),
    ("new_v4", "the random generator is an argument"),
    ("rand::", "the random generator is an argument"),
    ("getrandom", "the random generator is an argument"),
    ("std::thread", "only the runtime has threads"),
    ("TcpStream", "only the runtime has sockets"),
    ("TcpListener", "only the runtime has sockets"),
    ("UdpSocket", "only the runtime has sockets"),
    ("std::fs", "files are behind the Vfs trait"),
    ("std::env", "settings are arguments"),
    ("select!", "it chooses at random"),
    ("tokio", "only the runtime knows tokio"),
];

/// The lines of code without comments and test modules, with their numbers.
pub fn code_lines(source: &str) -> Vec<(usize, &str)> {
    let mut code = Vec::new();
    let mut in_tests = false;
    let mut previous = "";
    for (index, line) in source.lines().enumerate() {
        in_tests |= previous == "#[cfg(test)]" && line.starts_with("mod ") && line.ends_with('{');
        if !in_tests {
            code.push((index + 1, line.split("//").next().unwrap_or(line)));
        }
        in_tests &= line != "}";
        previous = line;
    }
    code
}

/// Whether a file only contains tests or test helpers, according to its name.
pub fn is_test_file(path: &Path) -> bool {
    let test = |name: &str| matches!(name, "tests" | "tests.rs" | "testing.rs");
    path.iter().filter_map(|part| part.to_str()).any(test)
}

/// Whether a line contains an identifier, and not only a longer one that includes it.
pub fn contains_identifier(line: &str, identifier: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    line.match_indices(identifier).any(|(at, _)| {
        let before = line.as_bytes()[..at].last().copied();
        let after = line.as_bytes().get(at + identifier.len()).copied();
        let is_prefix = identifier.ends_with([':', '!']);
        !before.is_some_and(is_word) && (is_prefix || !after.is_some_and(is_word))
    })
}

/// The uses of banned identifiers in a file.
fn violations(file: &str, source: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in code_lines(source) {
        let banned = BANNED_IDENTIFIERS.iter();
        for (identifier, reason) in banned.filter(|(it, _)| contains_identifier(line, it)) {
            found.push(format!("{file}:{number}: `{identifier}`: {reason}"));
        }
    }
    found
}

/// The declarations that other modules rely on, each in one line and with the number of its first
/// line: `pub` functions, fields and aliases, the items of `pub` traits and enums, and the errors
/// of conversions.
fn public_declarations(source: &str) -> Vec<(usize, String)> {
    let mut declarations = Vec::new();
    let mut in_public_item = false;
    let mut lines = code_lines(source).into_iter();
    while let Some((number, line)) = lines.next() {
        if !line.starts_with(' ') && !line.is_empty() && !matches!(line, "where" | "{") {
            in_public_item = line.starts_with("pub trait ") || line.starts_with("pub enum ");
        }

        let code = line.trim();
        let is_public = code.starts_with("pub ") || code.starts_with("type Err");
        if !is_public && !in_public_item {
            continue;
        }

        // A signature continues up to its body, and an alias up to its semicolon.
        let mut declaration = code.to_owned();
        if contains_identifier(code, "fn") || contains_identifier(code, "type") {
            while !declaration.ends_with(['{', ';', '}'])
                && let Some((_, next)) = lines.next()
            {
                declaration.push_str(next.trim());
            }
        }
        declarations.push((number, declaration));
    }
    declarations
}

/// The second argument of each `Result<…>` in a declaration.
fn error_types(declaration: &str) -> Vec<String> {
    let mut types = Vec::new();
    // The `>` of an arrow closes nothing.
    let declaration = declaration.replace("->", "");
    for (at, start) in declaration.match_indices("Result<") {
        let mut arguments = vec![String::new()];
        let mut depth = 0;
        for character in declaration[at + start.len()..].chars() {
            match character {
                '>' if depth == 0 => break,
                ',' if depth == 0 => {
                    arguments.push(String::new());
                    continue;
                }
                '<' | '(' | '[' => depth += 1,
                '>' | ')' | ']' => depth -= 1,
                _ => {}
            }
            arguments.last_mut().expect("there is a first argument").push(character);
        }
        types.extend(arguments.into_iter().nth(1));
    }

    if let Some((_, assigned)) = declaration.split_once('=')
        && declaration.starts_with("type Err")
    {
        types.push(assigned.trim_end_matches(';').to_owned());
    }
    types
}

/// The lines where a public declaration has text as its error.
fn text_errors(source: &str) -> Vec<usize> {
    let is_text = |error: &String| matches!(error.trim(), "String" | "&str" | "&'static str");
    let declarations = public_declarations(source).into_iter();
    declarations
        .filter(|(_, declaration)| error_types(declaration).iter().any(is_text))
        .map(|(number, _)| number)
        .collect()
}

#[test]
fn no_public_error_is_a_string() {
    let mut found = Vec::new();
    for (_, path) in tree::crates() {
        let src = path.join("src");
        for file in tree::rust_files(&src) {
            if is_test_file(file.strip_prefix(&src).unwrap_or(&file)) {
                continue;
            }
            for number in text_errors(&tree::read(&file)) {
                found.push(format!("{}:{number}", tree::relative_path(&file)));
            }
        }
    }
    assert!(found.is_empty(), "callers need an error type, not text:\n{}", found.join("\n"));
}

#[test]
fn text_errors_are_found_in_all_public_declarations() {
    let source = "\
pub fn one() -> Result<(), String> {
    let private: Result<(), String> = Ok(());
}
pub async fn long(
    check: impl Fn(u8) -> Result<(u8, u8), &'static str>,
) {
}
pub trait Codec {
    fn decode(&self)
    -> Result<Box<dyn Fn() -> u8>, String>;
}
impl FromStr for Id {
    type Err = String;
}
pub enum Done {
    Read { result: Result<Vec<u8>, String> },
}
pub type Checked = Result<(), String>;
pub(crate) fn internal() -> Result<(), String> {}
pub fn map() -> Result<BTreeMap<u8, String>, ParseError> {}
pub fn text() -> io::Result<String> {}
";
    assert_eq!(text_errors(source), [1, 4, 9, 13, 16, 18]);
}

#[test]
fn deterministic_crates_use_no_banned_identifiers() {
    let mut found = Vec::new();
    for (_, path) in
        tree::crates().into_iter().filter(|(name, _)| DETERMINISTIC_CRATES.contains(&&**name))
    {
        let src = path.join("src");
        let files = tree::rust_files(&src);
        assert!(!files.is_empty(), "{} has no sources", src.display());
        for file in
            files.iter().filter(|file| !is_test_file(file.strip_prefix(&src).unwrap_or(file)))
        {
            let name = tree::relative_path(file);
            if !EXEMPT_PATHS.iter().any(|exempt| name.starts_with(exempt)) {
                found.extend(violations(&name, &tree::read(file)));
            }
        }
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn exempt_files_still_need_their_exemption() {
    for exempt in EXEMPT_PATHS {
        let path = tree::root().join(exempt);
        let files = match path.is_dir() {
            true => tree::rust_files(&path),
            false => vec![path],
        };
        let needs_it = |file: &PathBuf| !violations(exempt, &tree::read(file)).is_empty();
        assert!(files.iter().any(needs_it), "{exempt}");
    }
}

#[test]
fn all_packages_use_the_lints_of_the_workspace() {
    let manifest = |directory: &Path| -> toml::Table {
        tree::read(&directory.join("Cargo.toml")).parse().expect("a manifest is TOML")
    };
    let lints = &manifest(&tree::root())["workspace"]["lints"];
    assert_eq!(lints["rust"]["missing_docs"].as_str(), Some("warn"));

    for (name, path) in tree::packages() {
        let own = manifest(&path).remove("lints");
        let inherits = own.as_ref().and_then(|own| own.get("workspace")?.as_bool()) == Some(true);

        // An example that users copy cannot refer to the workspace, so it repeats the lints.
        let repeats = own.as_ref() == Some(lints);
        assert!(inherits || repeats, "{name} lacks `[lints] workspace = true`");
    }
}

#[test]
fn libraries_forbid_unsafe_code() {
    for (name, path) in tree::crates() {
        let source = tree::read(&path.join("src/lib.rs"));
        let attribute = "#![forbid(unsafe_code)]";
        assert!(source.lines().any(|line| line == attribute), "{name} lacks {attribute}");
    }
}

#[test]
fn every_file_has_a_module_doc_and_every_crate_an_example() {
    for (name, path) in tree::crates() {
        for file in tree::rust_files(&path.join("src")) {
            let source = tree::read(&file);
            let first = source.lines().next().unwrap_or_default();
            assert!(
                first.starts_with("//!"),
                "{} does not start with a module doc",
                tree::relative_path(&file)
            );
        }

        // A doctest in the macro's own crate would build the protocol a second time.
        let is_macro = name == "quorate-protocol-derive";
        let page = if is_macro { "../quorate-protocol/src/codec/mod.rs" } else { "src/lib.rs" };
        let library = tree::read(&path.join(page));
        let has_example = library.lines().any(|line| line == "//! ```");
        assert!(has_example, "{name}: the documentation of the crate has no example");
    }
}

#[test]
fn banned_identifiers_are_allowed_in_comments_tests_and_longer_names() {
    let source = "\
//! An Instant.
use std::collections::HashMap;
struct InstantCoffee; // HashSet
let now = std::time::Instant::now();
tokio::select! {}
#[cfg(test)]
mod tests {
    use std::thread;
}
let roll = rand::random();
";
    let found = violations("a.rs", source);
    let places: Vec<&str> = found.iter().filter_map(|text| text.split('`').nth(1)).collect();
    assert_eq!(places, ["HashMap", "Instant", "select!", "tokio", "rand::"]);
    assert!(found[0].starts_with("a.rs:2: `HashMap`: its order is random"), "{}", found[0]);
    assert!(found[4].starts_with("a.rs:10:"), "{}", found[4]);
}
