//! Reads text from files and from stdin, and reports errors as command failures.

use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::Path;
use std::sync::{LazyLock, Mutex};

use crate::client::Failure;
use crate::util::locks::Locked;
use crate::util::{input_file, tls_trust};

/// The decoded stdin. All reads share it, because only the start of the stream has a byte-order mark.
static STDIN: LazyLock<Mutex<Box<dyn BufRead + Send>>> = LazyLock::new(|| {
    let stdin = io::stdin();
    // The decoder waits for three bytes, and an answer such as `y` has only two.
    let stream: Box<dyn BufRead + Send> = if stdin.is_terminal() {
        Box::new(BufReader::new(stdin))
    } else {
        Box::new(BufReader::new(input_file::decoded(
            stdin,
            input_file::UNLIMITED_MIB,
        )))
    };
    Mutex::new(stream)
});

/// The rest of [`STDIN`], after any lines that were read from it.
struct RemainingStdin;

impl Read for RemainingStdin {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        STDIN.locked().read(buffer)
    }
}

pub fn read_file(path: &Path) -> Result<String, Failure> {
    input_file::read_to_string(path).map_err(|error| Failure::file("read", path, &error))
}

/// Reads the file that an optional argument names.
pub fn read_optional_file(path: Option<&Path>) -> Result<Option<String>, Failure> {
    path.map(read_file).transpose()
}

/// Reads the CA certificates that an optional argument names. An empty file removes a stored CA.
pub fn read_optional_ca(path: Option<&Path>) -> Result<Option<String>, Failure> {
    let Some(path) = path else {
        return Ok(None);
    };
    let pem = read_file(path)?;
    tls_trust::parse_bundle(&pem).map_err(|error| {
        Failure::refused(
            format!("cannot use {}: {error:#}", path.display()),
            "pass a file with a `BEGIN CERTIFICATE` block; convert a PKCS #7 file with `openssl pkcs7 -print_certs`",
        )
    })?;
    Ok(Some(pem))
}

/// Reads the next line of stdin, including its line ending. `description` names it in errors.
pub fn read_line(description: &str) -> Result<String, Failure> {
    input_file::read_line(&mut *STDIN.locked())
        .map_err(|error| Failure::failed(&format!("read {description}"), &error))
}

/// Opens a file, or stdin for `-`. The caller must limit and decode it through `input_file`.
pub fn open_file_or_stdin(path: &Path, max_mib: u64) -> Result<Box<dyn Read>, Failure> {
    if path == Path::new("-") {
        return Ok(Box::new(RemainingStdin));
    }
    Ok(Box::new(
        input_file::open(path, max_mib).map_err(|error| Failure::file("read", path, &error))?,
    ))
}
