//! Comments are no wider than the code. Stable rustfmt neither wraps nor checks them.

use crate::tree;

/// `max_width` in `rustfmt.toml`.
fn max_width() -> usize {
    let config: toml::Table = tree::read(&tree::root().join("rustfmt.toml")).parse().unwrap();
    config["max_width"].as_integer().unwrap().try_into().unwrap()
}

/// Whether a line has a comment that could be wrapped, or moved to a line of its own.
fn has_wrappable_comment(line: &str) -> bool {
    let Some(comment) = line.trim_start().strip_prefix("//") else {
        // Slashes in a string follow an open quote, or the string continues on the next line.
        let is_outside_string = |(at, _)| line[..at].matches('"').count().is_multiple_of(2);
        return !line.ends_with('\\') && line.match_indices(" // ").any(is_outside_string);
    };

    let text = comment.trim_start_matches(['/', '!']).trim();
    let is_table_row = text.starts_with('|');

    // A URL cannot be broken, whether it stands alone or in the definition of a link.
    let link = text.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
    let text = link.map_or(text, |(_label, target)| target);
    !is_table_row && text.contains(' ')
}

#[test]
fn comments_are_no_wider_than_the_code() {
    let max_width = max_width();
    let mut found = Vec::new();
    for file in tree::rust_files(&tree::root()) {
        for (index, line) in tree::read(&file).lines().enumerate() {
            if line.chars().count() > max_width && has_wrappable_comment(line) {
                found.push(format!("{}:{}", tree::relative_path(&file), index + 1));
            }
        }
    }
    assert!(found.is_empty(), "wrap these comments at {max_width} columns:\n{}", found.join("\n"));
}

#[test]
fn only_tables_urls_and_strings_are_exempt() {
    for line in ["// a b", "    /// a b", "//! [`A`]: b c", r#"call("a"); // b"#] {
        assert!(has_wrappable_comment(line), "{line}");
    }
    for line in ["//! | a | b |", "/// <https://a.example>", "/// [a b]: c::D", r#"f("a // b");"#] {
        assert!(!has_wrappable_comment(line), "{line}");
    }
}
