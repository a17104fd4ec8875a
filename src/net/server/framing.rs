//! Strict validation of HTTP/1.1 message framing, to prevent request smuggling.
//!
//! hyper tolerates input that a proxy in front of it may interpret differently: a line ending
//! without CR, a repeated `Content-Length`, or `Content-Length` with `Transfer-Encoding`. If the
//! two disagree on where a request ends, an attacker can hide a second request in it. This parser
//! sees the bytes before hyper does and passes only unambiguous requests.

/// Maximum line length. Exceeds hyper's limits on request heads and chunk extensions.
const MAX_LINE_LEN: usize = 64 << 10;
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

/// An incremental parser that tracks the request boundaries of one connection.
#[derive(Default)]
pub struct Framing {
    state: State,
    /// The part of the current line that has been received so far.
    line: Vec<u8>,
    head: Head,
    /// Set by the first HTTP/1 request, after which the HTTP/2 preface is rejected.
    is_http_1: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// Between requests: expects an empty line or a request line.
    #[default]
    Idle,
    Fields,
    /// In a fixed-length body, with this many bytes remaining.
    Body(u64),
    ChunkSize,
    /// In a chunk, with this many bytes remaining before its line ending.
    Chunk(u64),
    ChunkEnd,
    Trailers,
    /// The connection uses HTTP/2, which has its own framing.
    Http2,
}

/// The framing-related headers of the current request.
#[derive(Default)]
struct Head {
    is_http_11: bool,
    hosts: usize,
    length: Option<u64>,
    is_chunked: bool,
}

/// The input is ambiguous or malformed.
#[derive(Debug, PartialEq, Eq)]
pub struct Ambiguous;

impl Framing {
    pub(super) fn is_http_2(&self) -> bool {
        matches!(self.state, State::Http2)
    }

    /// Returns whether a request head has started but is incomplete.
    pub fn is_in_head(&self) -> bool {
        match self.state {
            State::Fields => true,
            State::Idle => !self.line.is_empty(),
            _ => false,
        }
    }

    /// Returns whether a chunked body is incomplete.
    pub fn is_in_chunks(&self) -> bool {
        matches!(
            self.state,
            State::ChunkSize | State::Chunk(_) | State::ChunkEnd | State::Trailers
        )
    }

    /// Validates the next bytes of the connection. An error holds the number of leading bytes that
    /// may still be passed to hyper. Nothing may be passed on after an error.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), usize> {
        let mut offset = 0;
        while offset < bytes.len() {
            let rest = &bytes[offset..];
            match self.state {
                State::Http2 => return Ok(()),
                State::Body(remaining) => {
                    let consumed = bytes_to_skip(remaining, rest);
                    self.state = match remaining - consumed as u64 {
                        0 => State::Idle,
                        remaining => State::Body(remaining),
                    };
                    offset += consumed;
                }
                State::Chunk(remaining) => {
                    let consumed = bytes_to_skip(remaining, rest);
                    self.state = match remaining - consumed as u64 {
                        0 => State::ChunkEnd,
                        remaining => State::Chunk(remaining),
                    };
                    offset += consumed;
                }
                _ => {
                    let end = rest.iter().position(|byte| *byte == b'\n');
                    let consumed = end.map_or(rest.len(), |end| end + 1);
                    if self.line.len() + consumed > MAX_LINE_LEN {
                        return Err(offset);
                    }
                    self.line.extend_from_slice(&rest[..consumed]);
                    if end.is_some() {
                        let line = std::mem::take(&mut self.line);
                        // Withhold the final newline, so that hyper cannot act on the bad line.
                        self.state = self.parse_line(&line).map_err(|_| offset + consumed - 1)?;
                        self.line = line;
                        self.line.clear();
                    }
                    offset += consumed;
                }
            }
        }
        Ok(())
    }

    /// Parses a complete line, including its line ending, and returns the next state.
    fn parse_line(&mut self, line: &[u8]) -> Result<State, Ambiguous> {
        if line == HTTP2_PREFACE && !self.is_http_1 {
            return Ok(State::Http2);
        }
        let line = line.strip_suffix(b"\r\n").ok_or(Ambiguous)?;
        if line.iter().any(|byte| matches!(byte, b'\r' | 0)) {
            return Err(Ambiguous);
        }
        match self.state {
            State::Idle if line.is_empty() => Ok(State::Idle),
            State::Idle => {
                self.is_http_1 = true;
                let is_http_11 = line.ends_with(b" HTTP/1.1");
                if !is_http_11 && !line.ends_with(b" HTTP/1.0") {
                    return Err(Ambiguous);
                }
                self.head = Head {
                    is_http_11,
                    ..Head::default()
                };
                Ok(State::Fields)
            }
            State::Fields if line.is_empty() => self.head.body_state(),
            State::Fields => self.head.parse_field(line).map(|()| State::Fields),
            State::ChunkSize => chunk_size(line).map(|size| match size {
                0 => State::Trailers,
                size => State::Chunk(size),
            }),
            State::ChunkEnd if line.is_empty() => Ok(State::ChunkSize),
            State::Trailers if line.is_empty() => Ok(State::Idle),
            State::Trailers => Ok(State::Trailers),
            State::ChunkEnd | State::Body(_) | State::Chunk(_) | State::Http2 => Err(Ambiguous),
        }
    }
}

/// Returns how many bytes of `rest` belong to a body or chunk with `remaining` bytes to go.
fn bytes_to_skip(remaining: u64, rest: &[u8]) -> usize {
    usize::try_from(remaining).map_or(rest.len(), |remaining| remaining.min(rest.len()))
}

impl Head {
    fn parse_field(&mut self, line: &[u8]) -> Result<(), Ambiguous> {
        let colon = line.iter().position(|byte| *byte == b':');
        let (name, value) = line.split_at(colon.ok_or(Ambiguous)?);
        let value = value[1..].trim_ascii();
        if name.first().is_none_or(u8::is_ascii_whitespace)
            || name.last().is_some_and(u8::is_ascii_whitespace)
        {
            return Err(Ambiguous);
        }
        let name_is = |other: &[u8]| name.eq_ignore_ascii_case(other);
        if name_is(b"host") {
            self.hosts += 1;
        } else if name_is(b"content-length") {
            let length = parse_unsigned(value, 10).ok_or(Ambiguous)?;
            if self.is_chunked || self.length.replace(length).is_some() {
                return Err(Ambiguous);
            }
        } else if name_is(b"transfer-encoding") {
            let is_supported = value.eq_ignore_ascii_case(b"chunked") && self.is_http_11;
            if !is_supported || self.length.is_some() || self.is_chunked {
                return Err(Ambiguous);
            }
            self.is_chunked = true;
        }
        Ok(())
    }

    /// Checks the `Host` count and returns the state that follows the head.
    fn body_state(&self) -> Result<State, Ambiguous> {
        let has_valid_host = if self.is_http_11 {
            self.hosts == 1
        } else {
            self.hosts <= 1
        };
        match self.length {
            _ if !has_valid_host => Err(Ambiguous),
            _ if self.is_chunked => Ok(State::ChunkSize),
            None | Some(0) => Ok(State::Idle),
            Some(length) => Ok(State::Body(length)),
        }
    }
}

fn chunk_size(line: &[u8]) -> Result<u64, Ambiguous> {
    let end = line
        .iter()
        .position(|byte| matches!(byte, b';' | b' ' | b'\t'));
    parse_unsigned(&line[..end.unwrap_or(line.len())], 16).ok_or(Ambiguous)
}

/// Parses an unsigned integer, rejecting signs and overflow.
fn parse_unsigned(digits: &[u8], radix: u32) -> Option<u64> {
    let digits = std::str::from_utf8(digits).ok()?;
    let is_digits = digits.chars().all(|c| c.is_digit(radix));
    is_digits.then(|| u64::from_str_radix(digits, radix).ok())?
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop, proptest};

    use super::*;

    /// Feeds `bytes` in chunks of `size`. Returns the final state, or `None` if they are rejected.
    fn final_state(bytes: &[u8], size: usize) -> Option<State> {
        let mut framing = Framing::default();
        for chunk in bytes.chunks(size) {
            framing.feed(chunk).ok()?;
        }
        Some(framing.state)
    }

    fn head(fields: &str) -> Vec<u8> {
        format!("PUT /v2/ HTTP/1.1\r\nHost: x\r\n{fields}\r\n").into_bytes()
    }

    #[test]
    fn tracks_request_boundaries() {
        let chunked = "Transfer-Encoding: chunked\r\n";
        let cases = [
            ("", "", State::Idle),
            ("Content-Length: 5\r\n", "hello", State::Idle),
            ("Content-Length: 5\r\n", "hel", State::Body(2)),
            ("content-length:0\r\n", "", State::Idle),
            (
                "Transfer-Encoding: Chunked\r\n",
                "5\r\nhello\r\n0\r\n\r\n",
                State::Idle,
            ),
            (chunked, "5;a=b\r\nhello\r\n0 \r\nA: b\r\n\r\n", State::Idle),
            (chunked, "A\r\nhel", State::Chunk(7)),
            // Text that resembles a request is ignored inside a body.
            ("Content-Length: 16\r\n", "GET / HTTP/9.9\n\n", State::Idle),
        ];
        for (fields, body, state) in cases {
            let bytes = [&head(fields), body.as_bytes()].concat();
            for size in 1..bytes.len() {
                let actual = final_state(&bytes, size);
                assert_eq!(actual, Some(state), "{fields:?} {body:?} by {size}");
            }
            if state == State::Idle {
                let actual = final_state(&bytes.repeat(3), 7);
                assert_eq!(actual, Some(state), "{fields:?} {body:?}");
            }
        }
    }

    #[test]
    fn rejects_ambiguous_framing() {
        let fields = [
            "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
            "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n",
            "Content-Length: 5\r\nContent-Length: 5\r\n",
            "Content-Length: 5\r\nContent-Length: 6\r\n",
            "Content-Length: 5, 5\r\n",
            "Content-Length: +5\r\n",
            "Content-Length: 0x5\r\n",
            "Content-Length: \r\n",
            "Content-Length: 99999999999999999999\r\n",
            "Transfer-Encoding: chunked, identity\r\n",
            "Transfer-Encoding: gzip, chunked\r\n",
            "Transfer-Encoding: xchunked\r\n",
            "Transfer-Encoding: \x0bchunked\r\n",
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
            "Transfer-Encoding : chunked\r\n",
            "Content-Length : 5\r\n",
            "A: b\r\n Content-Length: 5\r\n",
            "A: b\nContent-Length: 5\r\n",
            "A: b\rContent-Length: 5\r\n",
            "A: b\0\r\n",
            "no colon\r\n",
            "Host: y\r\n",
        ];
        for fields in fields {
            assert_eq!(final_state(&head(fields), usize::MAX), None, "{fields:?}");
        }
        let chunked = head("Transfer-Encoding: chunked\r\n");
        for body in [
            "x\r\n",
            "\r\n",
            "-1\r\n",
            "5\n",
            "5\rx\n",
            "5;\n\r\n",
            "ffffffffffffffff1\r\n",
            "1\r\nab\r\n",
            "0\r\nA: b\n\r\n",
        ] {
            let bytes = [&chunked, body.as_bytes()].concat();
            assert_eq!(final_state(&bytes, usize::MAX), None, "{body:?}");
        }
        for input in [
            &b"GET / HTTP/1.1\r\n\r\n"[..],
            b"GET / HTTP/1.1\nHost: x\n\n",
            b"\nGET / HTTP/1.1\r\nHost: x\r\n\r\n",
            b"POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n",
            b"GET / HTTP/1.0\r\nHost: x\r\nHost: x\r\n\r\n",
        ] {
            let state = final_state(input, usize::MAX);
            assert_eq!(state, None, "{}", input.escape_ascii());
        }
        assert_eq!(final_state(b"GET / HTTP/1.0\r\n\r\n", 3), Some(State::Idle));
    }

    #[test]
    fn error_withholds_end_of_bad_line() {
        let good = head("");
        let bad = b"GET / HTTP/1.1\r\nHost: x\nA: b\r\n\r\n";
        let bytes = [&good[..], bad].concat();
        let mut framing = Framing::default();
        let valid_len = framing.feed(&bytes).unwrap_err();
        assert!(bytes[..valid_len].ends_with(b"Host: x"), "{valid_len}");
    }

    #[test]
    fn accepts_http2_preface_only_at_start() {
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0";
        assert_eq!(final_state(preface, 5), Some(State::Http2));
        let later = [&head("")[..], preface].concat();
        assert_eq!(final_state(&later, usize::MAX), None);
    }

    proptest! {
        #[test]
        fn never_panics_and_ignores_read_boundaries(
            parts in prop::collection::vec("GET / HTTP/1.1|\r\n|\n|Host: x|Content-Length: [0-9]{1,3}|Transfer-Encoding: chunked|[0-9a-f]{1,2}|0|[a-z ]{1,9}", 0..24),
            noise in any::<Vec<u8>>(),
            size in 1usize..20,
        ) {
            for bytes in [parts.concat().into_bytes(), noise] {
                let unsplit = final_state(&bytes, usize::MAX);
                assert_eq!(unsplit, final_state(&bytes, size));
            }
        }
    }
}
