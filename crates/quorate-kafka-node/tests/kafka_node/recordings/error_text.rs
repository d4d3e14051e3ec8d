//! The errors of a response as text, in the order of the response.

use super::translation::DecodedResponse;

/// The error codes and messages of a response, or `-` if it has no error field. Those of a response
/// in an Envelope come first.
pub fn of(response: &DecodedResponse) -> String {
    let mut errors = parse_errors(&response.text());
    if response.has_inner() {
        errors.extend(parse_errors(&format!("{:?}", response.response)));
    }
    if errors.is_empty() { "-".to_owned() } else { errors.join(", ") }
}

/// Finds the error codes and messages in the debug output of a response.
fn parse_errors(text: &str) -> Vec<String> {
    const CODE: &str = " error_code: ";
    const MESSAGE: &str = ", error_message: Some(\"";
    let mut errors = Vec::new();
    for rest in text.split(CODE).skip(1) {
        let end = rest.find([',', ' ']).unwrap_or(rest.len());
        let (code, rest) = rest.split_at(end);
        match rest.strip_prefix(MESSAGE).and_then(quoted) {
            Some(message) if !message.is_empty() => errors.push(format!("{code} \"{message}\"")),
            _ => errors.push(code.to_owned()),
        }
    }
    errors
}

/// The text before the closing quotation mark.
fn quoted(text: &str) -> Option<&str> {
    let mut escaped = false;
    let end = text.find(|letter| {
        let ends = letter == '"' && !escaped;
        escaped = letter == '\\' && !escaped;
        ends
    })?;
    text.get(..end)
}
