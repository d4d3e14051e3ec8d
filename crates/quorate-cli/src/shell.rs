//! Quotes the arguments of the commands that are printed for the operator to run.

use std::path::Path;

/// One argument for a POSIX shell.
pub fn shell_quote(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "-_./:,=@+".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// A path as an argument that no program takes for an option.
pub fn shell_path(path: &Path) -> String {
    let text = path.to_string_lossy();
    let prefix = if text.starts_with('-') { "./" } else { "" };
    shell_quote(&format!("{prefix}{text}"))
}

/// `command` with a topic and `options`. A topic that looks like an option comes last, after `--`.
pub fn with_topic(command: &str, topic: &str, options: &str) -> String {
    if topic.starts_with('-') {
        return format!("{command} {options} -- {}", shell_quote(topic));
    }
    format!("{command} {} {options}", shell_quote(topic))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_passes_each_path_on_as_one_argument() {
        for path in ["a/b.properties", "my data", "it's", "$HOME", "*", "~", "a\\b", "", "a;b", "#"]
        {
            let script = format!("printf '[%s]' {}", shell_path(Path::new(path)));
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("[{path}]"));
        }
        assert_eq!(shell_path(Path::new("-x")), "./-x");
    }
}
