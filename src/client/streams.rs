//! Writes to stdout and stderr. Text can come from remote servers, so control characters are escaped.

use std::io::Write;

use crate::client::failure::Failure;
use crate::util::terminal::escape_text;

/// Writes to stderr. Errors are ignored, because there is nowhere to report them.
pub fn eprint(text: &str) {
    let _ = std::io::stderr().write_all(escape_text(text).as_bytes());
}

/// Writes to stdout and flushes, so that the reader of a pipe sees each event as it happens.
/// A closed pipe (`| head`) is not an error.
pub fn print(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    match out
        .write_all(escape_text(text).as_bytes())
        .and_then(|()| out.flush())
    {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::failed("write to stdout", &error))
        }
        _ => Ok(()),
    }
}
