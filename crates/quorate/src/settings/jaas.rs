//! Parses Kafka's `sasl.jaas.config`: a login module with its options in JAAS syntax.
//!
//! `org.example.Module required name="value" other="value";`

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// A configured login module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginModule {
    /// The class.
    pub class: String,
    /// Its options.
    pub options: BTreeMap<String, String>,
}

/// Why a text is not one login module. The messages quote nothing, because the text contains passwords.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JaasError {
    /// The text does not start with the name of a class.
    #[error("the login module is missing")]
    NoModule,
    /// The class is not followed by `required` or another flag.
    #[error("the login module must be followed by required")]
    NoFlag,
    /// An option has no name or no value.
    #[error("options must have the form name=\"value\"")]
    InvalidOption,
    /// The module does not end.
    #[error("it must end with a semicolon")]
    NoSemicolon,
    /// There is text after the first module.
    #[error("it must contain only one login module")]
    SeveralModules,
    /// A quoted value does not end in its line.
    #[error("a quotation mark is not closed")]
    UnclosedQuote,
}

#[derive(Debug, PartialEq, Eq)]
enum JaasToken {
    Word(String),
    Equals,
    End,
}

/// Parses a text that contains one module.
pub fn parse_jaas(text: &str) -> Result<LoginModule, JaasError> {
    let mut tokens = tokenize_jaas(text)?.into_iter().peekable();
    let Some(JaasToken::Word(class)) = tokens.next() else {
        return Err(JaasError::NoModule);
    };

    const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];
    match tokens.next() {
        Some(JaasToken::Word(flag)) if FLAGS.contains(&&*flag.to_lowercase()) => {}
        _ => return Err(JaasError::NoFlag),
    }

    let mut options = BTreeMap::new();
    loop {
        match tokens.next() {
            Some(JaasToken::End) => break,
            Some(JaasToken::Word(name)) => match (tokens.next(), tokens.next()) {
                (Some(JaasToken::Equals), Some(JaasToken::Word(value))) => {
                    options.insert(name, value);
                }
                _ => return Err(JaasError::InvalidOption),
            },
            Some(JaasToken::Equals) => return Err(JaasError::InvalidOption),
            None => return Err(JaasError::NoSemicolon),
        }
    }

    match tokens.peek() {
        None => Ok(LoginModule { class, options }),
        Some(_) => Err(JaasError::SeveralModules),
    }
}

fn tokenize_jaas(text: &str) -> Result<Vec<JaasToken>, JaasError> {
    let mut letters = text.chars().peekable();
    let mut tokens = Vec::new();
    while let Some(letter) = letters.next() {
        match letter {
            '=' => tokens.push(JaasToken::Equals),
            ';' => tokens.push(JaasToken::End),
            '"' | '\'' => tokens.push(JaasToken::Word(read_quoted(letter, &mut letters)?)),
            '/' => skip_comment(&mut letters),
            blank if blank.is_whitespace() => {}
            first => {
                let mut word = String::from(first);
                let ends = |it: &char| it.is_whitespace() || "=;\"'/".contains(*it);
                while let Some(next) = letters.next_if(|it| !ends(it)) {
                    word.push(next);
                }
                tokens.push(JaasToken::Word(word));
            }
        }
    }
    Ok(tokens)
}

fn read_quoted(quote: char, letters: &mut Peekable<Chars<'_>>) -> Result<String, JaasError> {
    let mut word = String::new();
    loop {
        match letters.next().ok_or(JaasError::UnclosedQuote)? {
            letter if letter == quote => return Ok(word),
            '\n' | '\r' => return Err(JaasError::UnclosedQuote),
            '\\' => match letters.next().ok_or(JaasError::UnclosedQuote)? {
                'n' => word.push('\n'),
                't' => word.push('\t'),
                'r' => word.push('\r'),
                'f' => word.push('\x0c'),
                'b' => word.push('\x08'),
                'a' => word.push('\x07'),
                digit @ '0'..='7' => word.push(read_octal_escape(digit, letters)),
                other => word.push(other),
            },
            letter => word.push(letter),
        }
    }
}

/// Up to three digits, as in C.
fn read_octal_escape(first: char, letters: &mut Peekable<Chars<'_>>) -> char {
    let mut code = first.to_digit(8).unwrap_or_default();
    let more = if first <= '3' { 2 } else { 1 };
    for _ in 0..more {
        match letters.next_if(|it| it.is_digit(8)).and_then(|it| it.to_digit(8)) {
            Some(digit) => code = code * 8 + digit,
            None => break,
        }
    }
    char::from_u32(code).unwrap_or_default()
}

/// Skips a comment after its first slash.
fn skip_comment(letters: &mut Peekable<Chars<'_>>) {
    if letters.next_if_eq(&'*').is_none() {
        while letters.next_if(|it| *it != '\n').is_some() {}
        return;
    }
    let mut after_star = false;
    for letter in letters.by_ref() {
        if after_star && letter == '/' {
            return;
        }
        after_star = letter == '*';
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_is_read_with_its_options() {
        let text = "org.apache.kafka.common.security.plain.PlainLoginModule required\n  \
                    username=\"admin\" password='admin-\"secret' /* users: */ user_a-b_1=\"x;=\" // all\n\
                    user_q=\"\\\"\\101\\\\\" ;";
        let module = parse_jaas(text).unwrap();
        assert!(module.class.ends_with("PlainLoginModule"));
        let options: Vec<_> =
            module.options.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(
            options,
            [
                ("password", "admin-\"secret"),
                ("user_a-b_1", "x;="),
                ("user_q", "\"A\\"),
                ("username", "admin"),
            ]
        );
    }

    #[test]
    fn a_malformed_module_is_rejected() {
        for (text, expected) in [
            ("", "login module is missing"),
            ("a.B", "followed by required"),
            ("a.B mostly;", "followed by required"),
            ("a.B required", "semicolon"),
            ("a.B required c=\"d\"", "semicolon"),
            ("a.B required c;", "name=\"value\""),
            ("a.B required c==d;", "name=\"value\""),
            ("a.B required =d;", "name=\"value\""),
            ("a.B required c=\"d;", "not closed"),
            ("a.B required; e.F required;", "only one login module"),
        ] {
            let error = parse_jaas(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
