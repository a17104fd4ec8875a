//! Reads passwords from the terminal and from stdin.

use std::io::IsTerminal;

use secrecy::{ExposeSecret, SecretString};

use crate::cli::input;
use crate::client::Failure;

/// Prompts for a password on the terminal without echoing it.
pub fn prompt_password(prompt: &str) -> Result<SecretString, Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::refused(
            "a password is required, but stdin is not a terminal",
            "pass the password on stdin with `--password-stdin`, or use `--user NAME:PASSWORD`",
        ));
    }
    let password = rpassword::prompt_password(prompt);
    let password = password.map_err(|error| Failure::failed("read the password", &error))?;
    Ok(password.into())
}

/// Reads a password from the next line of stdin. `description` names it in error messages.
pub fn password_from_stdin(description: &str) -> Result<SecretString, Failure> {
    let line = input::read_line(description)?;
    Ok(line.trim_end_matches(['\n', '\r']).to_owned().into())
}

/// Reads a secret for a request body from the next line of stdin, if `from_stdin` is set.
pub fn optional_secret(from_stdin: bool, description: &str) -> Result<Option<String>, Failure> {
    let secret = from_stdin.then(|| password_from_stdin(description));
    Ok(secret.transpose()?.map(|s| s.expose_secret().to_owned()))
}
