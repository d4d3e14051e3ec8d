//! Parses values like Java: every line of `java-17.txt` has a text and Java's result.

use quorate_config::java;

/// Replaces the symbols for control characters by the characters.
fn with_control_characters(text: &str) -> String {
    let control = |character| match u32::from(character) {
        code @ 0x2400..0x2420 => char::from((code - 0x2400) as u8),
        _ => character,
    };
    text.chars().map(control).collect()
}

fn parse_like_java(kind: &str, text: &str) -> Option<String> {
    const NANOS_PER_SECOND: i128 = 1_000_000_000;
    match kind {
        "int" => java::parse_int(text).map(|number| number.to_string()),
        "long" => java::parse_long(text).map(|number| number.to_string()),
        "double" => java::parse_double(text).map(java::double_to_string),
        "boolean" => java::parse_boolean(text).map(|flag| flag.to_string()),
        "list" => Some(format!("[{}]", java::split_list(text).join(", "))),
        "duration" => java::parse_duration(text).map(|nanos| {
            format!("{} {}", nanos.div_euclid(NANOS_PER_SECOND), nanos.rem_euclid(NANOS_PER_SECOND))
        }),
        "pattern" => java::is_java_pattern(text).then(|| "ok".to_owned()),
        _ => panic!("unknown kind {kind}"),
    }
}

/// Whether this crate may reject a pattern that Java 17 accepts, as its documentation says.
fn is_known_pattern_difference(kind: &str, text: &str) -> bool {
    let narrower = ["&&", "(?<=", "(?<!"];
    kind == "pattern" && narrower.iter().any(|part| text.contains(part))
}

/// Java 17 sometimes writes one digit more than necessary.
fn is_same_double(kind: &str, ours: &str, theirs: &str) -> bool {
    kind == "double" && ours != "-" && ours.parse::<f64>() == theirs.parse::<f64>()
}

fn compare_with_java(table: &str) {
    for line in table.lines() {
        let mut fields = line.split('\t');
        let (Some(kind), Some(text), Some(expected)) =
            (fields.next(), fields.next(), fields.next())
        else {
            panic!("invalid line {line}");
        };
        let result =
            parse_like_java(kind, &with_control_characters(text)).unwrap_or_else(|| "-".to_owned());
        let is_rejected = result == "-" && is_known_pattern_difference(kind, text);
        let is_right =
            result == with_control_characters(expected) || is_same_double(kind, &result, expected);
        assert!(is_right || is_rejected, "{line}: {result}");
    }
}

#[test]
fn values_are_parsed_like_in_java() {
    compare_with_java(include_str!("../data/java-17.txt"));
    if let Ok(file) = std::env::var("JAVA_VERDICTS") {
        compare_with_java(&std::fs::read_to_string(file).unwrap());
    }
}

#[test]
fn very_long_patterns_are_rejected() {
    assert!(java::is_java_pattern(&format!("{}a{}", "(".repeat(100), ")".repeat(100))));
    assert!(!java::is_java_pattern(&format!("{}a{}", "(".repeat(101), ")".repeat(101))));
    assert!(!java::is_java_pattern(&"[".repeat(30_000)));
    assert!(!java::is_java_pattern(&"[a&&".repeat(8000)));
    assert!(!java::is_java_pattern(&"a*".repeat(15_000)));
}
