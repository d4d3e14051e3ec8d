//! Parses and formats values like Java.
//!
//! Stock brokers load every configuration that is committed here, so values must be accepted and
//! parsed as in the JVM: `String.trim` defines blanks, `Integer.parseInt` and `Double.parseDouble`
//! define numbers. All code that reads a value of a Kafka configuration uses these functions. The
//! tables in `tests/data` have Java's own results.

mod character_property;
mod duration;
mod host;
mod pattern;

pub use duration::parse_duration;
pub use host::Host;
pub use pattern::is_java_pattern;

/// The zeros of all decimal digits that fit into a Java `char`. Nine more digits follow each.
const DIGIT_ZEROS: [u32; 37] = [
    0x30, 0x660, 0x6f0, 0x7c0, 0x966, 0x9e6, 0xa66, 0xae6, 0xb66, 0xbe6, 0xc66, 0xce6, 0xd66,
    0xde6, 0xe50, 0xed0, 0xf20, 0x1040, 0x1090, 0x17e0, 0x1810, 0x1946, 0x19d0, 0x1a80, 0x1a90,
    0x1b50, 0x1bb0, 0x1c40, 0x1c50, 0xa620, 0xa8d0, 0xa900, 0xa9d0, 0xa9f0, 0xaa50, 0xabf0, 0xff10,
];

/// `String.trim`: removes characters up to U+0020, including control characters, from both ends.
/// Other white space, such as a no-break space, stays.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|character| character <= ' ')
}

/// A boolean: `true` or `false` in any case.
pub fn parse_boolean(text: &str) -> Option<bool> {
    let text = trim(text);
    // The upper case of `ſ` is `S`.
    if text.eq_ignore_ascii_case("true") {
        Some(true)
    } else if text.replace('ſ', "s").eq_ignore_ascii_case("false") {
        Some(false)
    } else {
        None
    }
}

/// `Integer.parseInt` of the trimmed text.
pub fn parse_int(text: &str) -> Option<i32> {
    parse_long(text)?.try_into().ok()
}

/// `Long.parseLong` of the trimmed text: decimal digits of any script, perhaps after a sign.
pub fn parse_long(text: &str) -> Option<i64> {
    let text = trim(text);
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() {
        return None;
    }
    let sign = if text.starts_with('-') { -1 } else { 1 };
    digits.chars().try_fold(0i64, |number, character| {
        let code = u32::from(character);
        let zero = DIGIT_ZEROS.iter().find(|zero| (**zero..**zero + 10).contains(&code))?;
        number.checked_mul(10)?.checked_add(sign * i64::from(code - zero))
    })
}

/// `Double.parseDouble`: decimal or hexadecimal, perhaps with a suffix for the type, `NaN`,
/// `Infinity`.
pub fn parse_double(text: &str) -> Option<f64> {
    let text = trim(text);
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let number = match unsigned {
        "NaN" => f64::NAN,
        "Infinity" => f64::INFINITY,
        _ => {
            let number = unsigned.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(unsigned);
            match number.strip_prefix("0x").or(number.strip_prefix("0X")) {
                Some(number) => parse_hexadecimal_double(number)?,
                // Rust also accepts other names of NaN and infinity, and a second sign.
                None if number
                    .starts_with(|first: char| first.is_ascii_digit() || first == '.') =>
                {
                    number.parse().ok()?
                }
                None => return None,
            }
        }
    };
    Some(if text.starts_with('-') { -number } else { number })
}

/// Parses hexadecimal digits with a binary exponent, such as `1.8p3`. The exponent is required.
fn parse_hexadecimal_double(text: &str) -> Option<f64> {
    let (digits, exponent) = text.split_once(['p', 'P'])?;
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.len() + fraction.len() == 0 {
        return None;
    }

    let mut exponent = parse_binary_exponent(exponent)?;
    let mut value = 0u64;
    for (index, digit) in whole.chars().chain(fraction.chars()).enumerate() {
        let digit = u64::from(digit.to_digit(16)?);
        let is_fraction = i64::from(index >= whole.len());
        if value < 1 << 59 {
            value = value << 4 | digit;
            exponent -= 4 * is_fraction;
        } else {
            // A double cannot hold more digits, which only matter for rounding.
            value |= u64::from(digit != 0);
            exponent += 4 * (1 - is_fraction);
        }
    }

    // The power is applied in two halves, because it can be out of range although the result is
    // not.
    let half = (exponent / 2).clamp(-2000, 2000) as i32;
    let rest = (exponent - i64::from(half)).clamp(-2000, 2000) as i32;
    Some(value as f64 * 2f64.powi(half) * 2f64.powi(rest))
}

fn parse_binary_exponent(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let exponent = digits.parse().unwrap_or(i64::from(i32::MAX)).min(i32::MAX.into());
    Some(if text.starts_with('-') { -exponent } else { exponent })
}

/// `Double.toString`, which Kafka uses in responses.
pub fn double_to_string(number: f64) -> String {
    if number.is_nan() {
        return "NaN".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }
    // Java writes at least two digits. If one were enough, it writes the nearest two.
    let shortest = format!("{number:E}");
    if shortest.contains('.') { shortest } else { format!("{number:.1E}") }
}

/// The trimmed members of a list between commas, which may be empty. A blank text has none.
pub fn split_list(text: &str) -> Vec<&str> {
    let is_space = |character| matches!(character, ' ' | '\t'..='\r');
    let text = trim(text);
    if text.is_empty() {
        return Vec::new();
    }
    let members = text.split(',');
    members.map(|member| member.trim_matches(is_space)).collect()
}
