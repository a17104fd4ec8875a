//! Minimal HTTP/2 frame encoding and decoding, for traffic that libraries refuse to send.

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;
pub const ACK: u8 = 1;

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let encode_length = (payload.len() as u32).to_be_bytes();
    let mut frame = encode_length[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend_from_slice(payload);
    frame
}

/// Encodes the connection preface and a SETTINGS frame with the given identifiers and values.
pub fn preface(settings: &[(u16, u32)]) -> Vec<u8> {
    let mut payload = Vec::new();
    for (name, value) in settings {
        payload.extend(name.to_be_bytes());
        payload.extend(value.to_be_bytes());
    }
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &payload));
    bytes
}

/// Encodes a header as an HPACK literal without indexing.
pub fn field(name: &str, value: &str) -> Vec<u8> {
    let mut bytes = vec![0];
    for text in [name, value] {
        encode_length(text.len(), &mut bytes);
        bytes.extend_from_slice(text.as_bytes());
    }
    bytes
}

/// HPACK's integer with a prefix of seven bits, without Huffman coding.
fn encode_length(mut remaining: usize, out: &mut Vec<u8>) {
    if remaining < 127 {
        out.push(remaining as u8);
        return;
    }
    out.push(127);
    remaining -= 127;
    while remaining >= 128 {
        out.push((remaining % 128) as u8 | 128);
        remaining /= 128;
    }
    out.push(remaining as u8);
}

/// Encodes the pseudo-headers of a request.
pub fn request(method: &str, path: &str) -> Vec<u8> {
    [
        field(":method", method),
        field(":scheme", "http"),
        field(":authority", "x"),
        field(":path", path),
    ]
    .concat()
}

/// Parses frames into type, flags, stream and payload. Ignores a truncated last frame.
pub fn frames(mut bytes: &[u8]) -> Vec<(u8, u8, u32, Vec<u8>)> {
    let mut found = Vec::new();
    while bytes.len() >= 9 {
        let encode_length = u32::from_be_bytes([0, bytes[0], bytes[1], bytes[2]]) as usize;
        let stream = u32::from_be_bytes([bytes[5], bytes[6], bytes[7], bytes[8]]);
        let Some(payload) = bytes.get(9..9 + encode_length) else {
            break;
        };
        found.push((bytes[3], bytes[4], stream, payload.to_vec()));
        bytes = &bytes[9 + encode_length..];
    }
    found
}

/// Returns the first digit of the status that starts a response header block.
pub fn status_class(block: &[u8]) -> Option<u8> {
    // An entry of the static table.
    const STATIC: [u8; 7] = [2, 2, 2, 3, 4, 4, 5];
    match block {
        [index @ 0x88..=0x8e, ..] => Some(STATIC[usize::from(index - 0x88)]),
        // A literal, in Huffman coding, where each digit above 2 has six bits.
        [0x48 | 0x08 | 0x18, encode_length, first, ..] if encode_length & 0x80 != 0 => {
            match first >> 2 {
                0b01_1001 => Some(3),
                0b01_1010 => Some(4),
                0b01_1011 => Some(5),
                _ => Some(2),
            }
        }
        [0x48 | 0x08 | 0x18, _, first, ..] => Some(first - b'0'),
        _ => None,
    }
}
