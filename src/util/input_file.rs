//! Reads the files that an operator names, up to a limit.
//!
//! The result is UTF-8 without a byte-order mark, also for the UTF-16 that Windows PowerShell writes.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

/// The limit for keys, certificates, secrets and settings.
pub(crate) const MAX_MIB: u64 = 16;
/// Stands for no limit, where the caller applies its own.
pub(crate) const UNLIMITED_MIB: u64 = u64::MAX >> 20;

fn check(size: u64, max_mib: u64) -> io::Result<()> {
    if size > max_mib << 20 {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it is larger than {max_mib} MiB"),
        ));
    }
    Ok(())
}

/// Fails as soon as the stream exceeds the limit.
struct Limited<R> {
    stream: R,
    size: u64,
    max_mib: u64,
}

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.stream.read(buffer)?;
        self.size += len as u64;
        check(self.size, self.max_mib).map(|()| len)
    }
}

/// Limits and decodes a stream. Invalid UTF-8 is left for the caller to report.
pub(crate) fn decoded(stream: impl Read, max_mib: u64) -> impl Read {
    encoding_rs_io::DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(Limited {
            stream,
            size: 0,
            max_mib,
        })
}

/// Decodes text that is already in memory.
pub(crate) fn decode(content: &[u8]) -> io::Result<Vec<u8>> {
    read_stream(content, UNLIMITED_MIB)
}

pub(crate) fn read_stream(stream: impl Read, max_mib: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    decoded(stream, max_mib).read_to_end(&mut text)?;
    Ok(text)
}

/// Opens a file, unless it is already known to exceed the limit.
pub(crate) fn open(path: &Path, max_mib: u64) -> io::Result<File> {
    let file = File::open(path)?;
    check(file.metadata()?.len(), max_mib).map(|()| file)
}

pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_stream(open(path.as_ref(), MAX_MIB)?, MAX_MIB)
}

/// Reads the next line of a decoded stream, including its line ending.
pub(crate) fn read_line(stream: impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    stream
        .take((MAX_MIB << 20) + 1)
        .read_until(b'\n', &mut line)?;
    check(line.len() as u64, MAX_MIB)?;
    if line.contains(&0) {
        let reason = "it contains NUL characters; use UTF-8, or UTF-16 with a byte-order mark";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    io::read_to_string(line.as_slice())
}

pub(crate) fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    io::read_to_string(read(path)?.as_slice())
}

#[test]
fn a_huge_or_endless_file_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(10 << 30).unwrap();
    for path in [file.path(), Path::new("/dev/zero")] {
        assert_eq!(
            read(path).unwrap_err().to_string(),
            "it is larger than 16 MiB"
        );
    }
}

#[test]
fn every_encoding_gives_the_same_text_and_lines() {
    // In UTF-16, one byte of 上 is that of a line feed.
    let lines = ["päss上word\r\n", "second\n", ""];
    let clean = lines.concat();
    let marked = format!("\u{feff}{clean}");
    let utf16 = |order: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(order));
    for (case, content) in [
        ("UTF-8 with a byte-order mark", marked.clone().into()),
        ("UTF-8", clean.clone().into()),
        ("little-endian UTF-16", utf16(u16::to_le_bytes)),
        ("big-endian UTF-16", utf16(u16::to_be_bytes)),
    ] {
        assert_eq!(decode(&content).unwrap(), clean.as_bytes(), "{case}");
        let mut stream = io::BufReader::new(decoded(&content[..], 1));
        for line in lines {
            assert_eq!(read_line(&mut stream).unwrap(), line, "{case}");
        }
    }
}

#[test]
fn an_endless_line_and_unsupported_encodings_are_errors() {
    let error = |stream: &mut dyn Read| {
        let stream = io::BufReader::new(decoded(stream, UNLIMITED_MIB));
        read_line(stream).unwrap_err().kind()
    };
    assert_eq!(error(&mut io::repeat(0)), io::ErrorKind::FileTooLarge);
    for mut content in [
        &b"p\xe4ssword\n"[..],
        b"p\0w\0\n\0",
        b"\xef\xbb\xbfp\xe4ssword\n",
    ] {
        assert_eq!(error(&mut content), io::ErrorKind::InvalidData);
    }
}
