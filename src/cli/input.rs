//! Reads text from files and from stdin, and reports errors as command failures.

use std::path::Path;

use crate::cli::output::failure::Failure;
use crate::util::input_file;

pub fn read_file(path: &Path) -> Result<String, Failure> {
    input_file::read_to_string(path).map_err(|error| Failure::file("read", path, &error))
}

/// Reads the file that an optional argument names.
pub fn read_optional_file(path: Option<&Path>) -> Result<Option<String>, Failure> {
    path.map(read_file).transpose()
}

/// Reads the next line of stdin, including its line ending. `description` names it in errors.
pub fn read_line(description: &str) -> Result<String, Failure> {
    input_file::read_line(std::io::stdin().lock())
        .map_err(|error| Failure::failed(&format!("read {description}"), &error))
}

/// Opens a file, or stdin for `-`. The caller must limit and decode it through `input_file`.
pub fn open_file_or_stdin(path: &Path, max_mib: u64) -> Result<Box<dyn std::io::Read>, Failure> {
    if path == Path::new("-") {
        return Ok(Box::new(std::io::stdin()));
    }
    Ok(Box::new(
        input_file::open(path, max_mib).map_err(|error| Failure::file("read", path, &error))?,
    ))
}
