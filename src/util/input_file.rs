//! Reads the files that an operator names, up to a limit.
//!
//! The result is UTF-8 without a byte-order mark, also for the UTF-16 that Windows PowerShell writes.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

/// The limit for keys, certificates, secrets and settings.
pub(crate) const MAX_MIB: u64 = 16;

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

/// Decodes the content of a file that is already in memory.
pub(crate) fn decode(content: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(content.len());
    decoded(content, u64::from(u32::MAX)).read_to_end(&mut bytes)?;
    // The decoder replaces invalid UTF-16 silently, which would corrupt a secret.
    if matches!(content, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
        && String::from_utf8_lossy(&bytes).contains(char::REPLACEMENT_CHARACTER)
    {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the file is not valid UTF-16; save it as UTF-8",
        ));
    }
    Ok(bytes)
}

pub(crate) fn read_stream(stream: impl Read, max_mib: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    Limited {
        stream,
        size: 0,
        max_mib,
    }
    .read_to_end(&mut content)?;
    decode(&content)
}

/// Opens a file, unless it is already known to exceed the limit.
pub(crate) fn open(path: &Path, max_mib: u64) -> io::Result<File> {
    let file = File::open(path)?;
    check(file.metadata()?.len(), max_mib).map(|()| file)
}

pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_stream(open(path.as_ref(), MAX_MIB)?, MAX_MIB)
}

/// Reads the next line, including its line ending.
pub(crate) fn read_line(stream: impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    check(
        stream
            .take((MAX_MIB << 20) + 1)
            .read_until(b'\n', &mut line)? as u64,
        MAX_MIB,
    )?;
    // In little-endian UTF-16, a line feed is `0a 00`, and the read stopped before the second byte.
    if matches!(line[..], [0xff, 0xfe, .., b'\n']) {
        line.push(0);
    }
    io::read_to_string(decode(&line)?.as_slice())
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
fn every_encoding_gives_the_same_text() {
    let text = "\u{feff}pässword\r\n";
    let utf16 = |order: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(order));
    for (case, content) in [
        ("UTF-8 with a byte-order mark", text.into()),
        ("UTF-8", text[3..].into()),
        ("little-endian UTF-16", utf16(u16::to_le_bytes)),
        ("big-endian UTF-16", utf16(u16::to_be_bytes)),
    ] {
        assert_eq!(
            read_stream(&content[..], 1).unwrap(),
            "pässword\r\n".as_bytes(),
            "{case}"
        );
        assert_eq!(read_line(&content[..]).unwrap(), "pässword\r\n", "{case}");
    }
    assert!(decode(&[0xff, 0xfe, 0, 0xd8, b'a', 0]).is_err());
    assert_eq!(
        read_line(io::BufReader::new(io::repeat(0)))
            .unwrap_err()
            .kind(),
        io::ErrorKind::FileTooLarge
    );
}
