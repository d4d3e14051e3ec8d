//! Reads a new password from the terminal, or from the standard input.

use std::io::{self, BufRead, IsTerminal, Read};

use anyhow::{Context, bail};

use crate::output;

/// A longer input is a file that was passed by mistake.
const MAX_PASSWORD_BYTES: u64 = 4096;

/// Reads the passwords of one command. Every user of the machine can read a process's arguments.
#[derive(Default)]
pub struct PasswordReader {
    has_read_input: bool,
}

impl PasswordReader {
    /// Asks for the password of the user `name`, or takes the next line of a pipe.
    pub fn read(&mut self, name: &str) -> anyhow::Result<String> {
        self.has_read_input = !io::stdin().is_terminal();
        let password = if self.has_read_input { read_line()? } else { prompt_for_password(name)? };
        if password.is_empty() {
            bail!("the password must not be empty");
        }
        Ok(password)
    }

    /// Refuses input that is left, because it shows that a password was cut at a line break.
    pub fn finish(self) -> anyhow::Result<()> {
        if self.has_read_input && !io::stdin().lock().fill_buf()?.is_empty() {
            bail!("each password must be one line, but the standard input has more lines");
        }
        Ok(())
    }
}

fn prompt_for_password(name: &str) -> anyhow::Result<String> {
    let prompt =
        |text: String| rpassword::prompt_password(text).context("cannot read the password");
    let password = prompt(format!("New password of {}: ", output::escape_invisible(name)))?;
    if !password.is_empty() && prompt("Repeat the password: ".to_owned())? != password {
        bail!("the two passwords differ");
    }
    Ok(password)
}

/// The next line of the standard input without its ending and a byte order mark. Spaces are part of
/// the password.
fn read_line() -> anyhow::Result<String> {
    let line = io::stdin().lock().take(MAX_PASSWORD_BYTES).lines().next().transpose();
    let line =
        line.context("cannot read the password from the standard input")?.unwrap_or_default();
    if line.len() as u64 == MAX_PASSWORD_BYTES {
        bail!("the password must be one line of less than {MAX_PASSWORD_BYTES} bytes");
    }

    // Editors and shells add these invisible characters, which nobody would type at a login.
    let password = line.trim_prefix('\u{feff}').trim_end_matches('\r');
    if password.contains('\r') {
        bail!(
            "each password must be one line, but the standard input has a carriage return within a line"
        );
    }
    if password.contains('\0') {
        bail!("the password contains a zero byte; if the input is in UTF-16, save it as UTF-8");
    }
    Ok(password.to_owned())
}
