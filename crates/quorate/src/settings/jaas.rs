//! Parses the syntax of JAAS. Kafka's `sasl.jaas.config` is one login module with its options:
//!
//! `org.example.Module required name="value" other="value";`
//!
//! A JAAS file has named sections with any number of modules: `KafkaServer { … };`

use std::collections::BTreeMap;

/// A configured login module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginModule {
    /// The class.
    pub class: String,
    /// Its options.
    pub options: BTreeMap<String, String>,
}

/// Why a text is not valid JAAS. The messages quote nothing, because the text contains passwords.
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
    #[error("a login module must end with a semicolon")]
    NoSemicolon,
    /// There is text after the first module.
    #[error("it must contain only one login module")]
    SeveralModules,
    /// A quoted value does not end in its line.
    #[error("a quotation mark is not closed")]
    UnclosedQuote,
    /// A section of a file lacks its name, a brace or its semicolon.
    #[error("a section must have the form Name {{ … }}; with the final semicolon")]
    InvalidSection,
    /// Two sections of a file have the same name.
    #[error("an earlier section has the same name; merge the two")]
    DuplicateSection,
    /// Java does not read this text of a file as one word.
    #[error("put this value in double quotes, or begin a comment with //")]
    UnquotedText,
}

/// The login modules of a file, by the name of their section.
pub type JaasSections = BTreeMap<String, Vec<LoginModule>>;

#[derive(Debug, PartialEq, Eq)]
enum JaasToken {
    Word(String),
    Symbol(char),
}

/// Parses a text that contains one module.
pub fn parse_jaas(text: &str) -> Result<LoginModule, JaasError> {
    let mut parser = JaasParser { rest: text, is_file: false };
    let Some(JaasToken::Word(class)) = parser.next_token()? else {
        return Err(JaasError::NoModule);
    };

    let module = parser.parse_module(class)?;
    match parser.next_token()? {
        None => Ok(module),
        Some(_) => Err(JaasError::SeveralModules),
    }
}

/// Parses a file. An error comes with the number of its line.
pub fn parse_jaas_file(text: &str) -> Result<JaasSections, (usize, JaasError)> {
    let mut parser = JaasParser { rest: text, is_file: true };
    parser.parse_sections().map_err(|error| {
        let parsed = &text[..text.len() - parser.rest.len()];
        (parsed.lines().count(), error)
    })
}

struct JaasParser<'a> {
    rest: &'a str,
    /// Java parses a file, and is stricter about quotes than Kafka is in a setting.
    is_file: bool,
}

impl JaasParser<'_> {
    fn parse_sections(&mut self) -> Result<JaasSections, JaasError> {
        let mut sections = JaasSections::new();
        while let Some(first) = self.next_token()? {
            let (JaasToken::Word(name), Some(JaasToken::Symbol('{'))) = (first, self.next_token()?)
            else {
                return Err(JaasError::InvalidSection);
            };
            if sections.contains_key(&name) {
                return Err(JaasError::DuplicateSection);
            }

            let mut modules = Vec::new();
            loop {
                match self.next_token()? {
                    Some(JaasToken::Word(class)) => modules.push(self.parse_module(class)?),
                    Some(JaasToken::Symbol('}')) => break,
                    _ => return Err(JaasError::InvalidSection),
                }
            }
            if self.next_token()? != Some(JaasToken::Symbol(';')) {
                return Err(JaasError::InvalidSection);
            }
            sections.insert(name, modules);
        }
        Ok(sections)
    }

    /// Parses what follows the class of a module.
    fn parse_module(&mut self, class: String) -> Result<LoginModule, JaasError> {
        const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];
        match self.next_token()? {
            Some(JaasToken::Word(flag)) if FLAGS.contains(&&*flag.to_lowercase()) => {}
            _ => return Err(JaasError::NoFlag),
        }

        let mut options = BTreeMap::new();
        loop {
            match self.next_token()? {
                Some(JaasToken::Symbol(';')) => return Ok(LoginModule { class, options }),
                Some(JaasToken::Word(name)) => match (self.next_token()?, self.next_token()?) {
                    (Some(JaasToken::Symbol('=')), Some(JaasToken::Word(value))) => {
                        options.insert(name, value);
                    }
                    _ => return Err(JaasError::InvalidOption),
                },
                None | Some(JaasToken::Symbol('}')) => return Err(JaasError::NoSemicolon),
                Some(JaasToken::Symbol(_)) => return Err(JaasError::InvalidOption),
            }
        }
    }

    fn next_token(&mut self) -> Result<Option<JaasToken>, JaasError> {
        while let Some(letter) = self.next_letter_if(|_| true) {
            match letter {
                '=' | ';' | '{' | '}' => return Ok(Some(JaasToken::Symbol(letter))),
                '\'' if self.is_file => return Err(JaasError::UnquotedText),
                '"' | '\'' => return Ok(Some(JaasToken::Word(self.read_quoted(letter)?))),
                '/' => self.skip_comment(),
                blank if blank <= ' ' => {}
                first => return Ok(Some(JaasToken::Word(self.read_word(first)?))),
            }
        }
        Ok(None)
    }

    fn next_letter_if(&mut self, is_wanted: impl Fn(char) -> bool) -> Option<char> {
        let letter = self.rest.chars().next().filter(|letter| is_wanted(*letter))?;
        self.rest = &self.rest[letter.len_utf8()..];
        Some(letter)
    }

    fn read_word(&mut self, first: char) -> Result<String, JaasError> {
        let mut word = String::from(first);
        while let Some(next) =
            self.next_letter_if(|letter| letter > ' ' && !"=;{}\"'/".contains(letter))
        {
            word.push(next);
        }

        let is_number = matches!(first, '0'..='9' | '-' | '.');
        let is_letter = |letter: char| {
            letter.is_ascii_alphanumeric() || "$_-*.".contains(letter) || letter >= '\u{a0}'
        };
        if self.is_file && (is_number || !word.chars().all(is_letter)) {
            return Err(JaasError::UnquotedText);
        }
        Ok(word)
    }

    fn read_quoted(&mut self, quote: char) -> Result<String, JaasError> {
        let mut word = String::new();
        loop {
            match self.next_letter_if(|_| true).ok_or(JaasError::UnclosedQuote)? {
                letter if letter == quote => return Ok(word),
                '\n' | '\r' => return Err(JaasError::UnclosedQuote),
                '\\' => match self.next_letter_if(|_| true).ok_or(JaasError::UnclosedQuote)? {
                    'n' => word.push('\n'),
                    't' => word.push('\t'),
                    'r' => word.push('\r'),
                    'f' => word.push('\x0c'),
                    'v' => word.push('\x0b'),
                    'b' => word.push('\x08'),
                    'a' => word.push('\x07'),
                    digit @ '0'..='7' => word.push(self.read_octal_escape(digit)),
                    other => word.push(other),
                },
                letter => word.push(letter),
            }
        }
    }

    /// Up to three digits, as in C.
    fn read_octal_escape(&mut self, first: char) -> char {
        let mut code = first.to_digit(8).unwrap_or_default();
        let more = if first <= '3' { 2 } else { 1 };
        for _ in 0..more {
            match self
                .next_letter_if(|letter| letter.is_digit(8))
                .and_then(|letter| letter.to_digit(8))
            {
                Some(digit) => code = code * 8 + digit,
                None => break,
            }
        }
        char::from_u32(code).unwrap_or_default()
    }

    /// Skips a comment after its first slash.
    fn skip_comment(&mut self) {
        let parts = match self.rest.strip_prefix('*') {
            Some(block) => block.split_once("*/"),
            None => self.rest.split_once(['\n', '\r']),
        };
        self.rest = parts.map_or("", |(_, after)| after);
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
    fn a_malformed_file_is_rejected_with_the_line() {
        for (text, expected) in [
            ("A {\n a.B required c=\"d\"\n};\n", (3, JaasError::NoSemicolon)),
            ("A {\n a.B required;\n}\n", (3, JaasError::InvalidSection)),
            ("a.B required;", (1, JaasError::InvalidSection)),
            ("A {};\n/*\n*/ A {};", (3, JaasError::DuplicateSection)),
            ("A {\n a.B required\n #c=\"d\";\n};", (3, JaasError::UnquotedText)),
            ("A {\n a.B required c=1;\n};", (2, JaasError::UnquotedText)),
            ("A {\n a.B required c=\"d;\n};", (2, JaasError::UnclosedQuote)),
        ] {
            assert_eq!(parse_jaas_file(text), Err(expected), "{text}");
        }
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
