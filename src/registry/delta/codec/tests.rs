//! Tests the round trip, the gain, the limits and the wire format of the codec.
//!
//! Data that the codec fails to parse still survives the round trip, as opaque bytes. Tests of valid
//! gzip data therefore also check that it was parsed.

use std::io::Write;

use bytes::{BufMut, Bytes};
use fastrand::Rng;
use flate2::{Compression, GzBuilder};

use crate::registry::delta::codec::bits::BitWriter;
use crate::registry::delta::codec::frame::{Extent, Frame, MAX_SEGMENT_BYTES, Segment};
use crate::registry::delta::codec::fuzzing::{decode, overlap, read_extents, round_trip};
use crate::registry::delta::codec::index::BaseIndex;
use crate::registry::delta::codec::tokens::{MAX_UNIT_BYTES, MAX_UNIT_TOKEN_BYTES, Syntax};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

fn seeds(count: u64) -> impl Iterator<Item = Rng> {
    let seeds = (0..count).inspect(|seed| println!("seed {seed}"));
    seeds.map(Rng::with_seed)
}

fn noise(rng: &mut Rng, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rng.fill(&mut bytes);
    bytes
}

/// Returns data with common and rare bytes, and with repetitions of all lengths and distances.
fn text(rng: &mut Rng, len: usize) -> Vec<u8> {
    let mut bytes = vec![rng.u8(..)];
    while bytes.len() < len {
        for _ in 0..rng.usize(..24) {
            let max = u8::MAX >> rng.u8(..8);
            bytes.push(rng.u8(..=max));
        }
        let (max_distance, max_len) = (1 << rng.usize(..16), 4 << rng.usize(..8));
        let start = bytes.len() - rng.usize(1..=bytes.len().min(max_distance));
        bytes.extend_from_within(start..bytes.len().min(start + rng.usize(..max_len)));
    }
    bytes.truncate(len);
    bytes
}

fn gzip(bytes: &[u8], level: u32) -> Vec<u8> {
    let mut encoder = GzBuilder::new().write(Vec::new(), Compression::new(level));
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Returns a gzip member with a random level, header fields, content and sync flushes.
fn any_member(rng: &mut Rng) -> Vec<u8> {
    let mut encoder = GzBuilder::new().write(Vec::new(), Compression::new(rng.u32(..10)));
    for _ in 0..rng.usize(..4) {
        let (generate, len) = ([noise, text, text][rng.usize(..3)], 1 << rng.usize(..14));
        encoder.write_all(&generate(rng, len)).unwrap();
        if rng.bool() {
            encoder.flush().unwrap();
        }
    }
    let mut member = encoder.finish().unwrap();
    let flags = rng.u8(..32);
    member[3] = flags;
    let fields: [(u8, &[u8]); 4] = [(4, b"\x03\0a\0b"), (8, b"name\0"), (16, b"\0"), (2, b"ck")];
    let fields = fields.into_iter().filter(|(flag, _)| flags & flag != 0);
    member.splice(10..10, fields.flat_map(|(_, field)| field.to_vec()));
    member
}

fn any_gzip(rng: &mut Rng) -> Vec<u8> {
    (0..rng.usize(1..4)).flat_map(|_| any_member(rng)).collect()
}

fn any_pauses(rng: &mut Rng, len: usize) -> Vec<usize> {
    let mut pauses: Vec<_> = (0..rng.usize(..6)).map(|_| rng.usize(..=len)).collect();
    pauses.sort_unstable();
    pauses
}

/// Returns a gzip member with the blocks that `write` produces, and a final empty one.
fn member_with(write: impl FnOnce(&mut BitWriter)) -> Vec<u8> {
    let mut writer = BitWriter::default();
    write(&mut writer);
    writer.put(0b011, 10);
    writer.put(0, 7);
    [&GZIP_HEADER, &writer.bytes()[..], &[0; 8]].concat()
}

/// Writes the header of a dynamic block in which each of `symbols` has a code of one bit. Distance
/// symbols start at 288.
fn put_header(writer: &mut BitWriter, symbols: &[usize]) {
    for (value, count) in [(0b100, 3), (31, 5), (31, 5), (14, 4)] {
        writer.put(value, count);
    }
    // The code lengths 0 and 1 are at these positions of the header's list.
    (0..18).for_each(|position| writer.put([3, 17].contains(&position).into(), 3));
    (0..320).for_each(|symbol| writer.put(symbols.contains(&symbol).into(), 1));
}

/// Writes a dynamic block that repeats `literal`, which takes one bit each time.
fn put_run(writer: &mut BitWriter, literal: usize, count: usize) {
    put_header(writer, &[literal, 256]);
    (0..count / 32).for_each(|_| writer.put(0, 32));
    writer.put(1 << (count % 32), count % 32 + 1);
}

/// Returns 40 files, whose names are unique to `seed`.
fn files(seed: u64) -> Vec<(String, Vec<u8>)> {
    let mut rng = Rng::with_seed(seed);
    let file = |number| (format!("app-{seed}/{number}"), text(&mut rng, 16 * KIB));
    (0..40).map(file).collect()
}

fn tar(files: &[(String, Vec<u8>)], mtime: u64) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mtime(mtime);
        let appended = builder.append_data(&mut header, name, &content[..]);
        appended.unwrap();
    }
    builder.into_inner().unwrap()
}

/// Returns how many times smaller than `blob` its frames are.
fn gain(base: &[u8], blob: &[u8], pauses: &[usize]) -> usize {
    let (frames, _) = round_trip(base, blob, pauses);
    blob.len() / frames.iter().map(Bytes::len).sum::<usize>()
}

#[test]
fn gzip_of_every_level_is_parsed() {
    let content = text(&mut Rng::with_seed(0), 100 * KIB);
    for level in 0..10 {
        let (_, is_parsed) = round_trip(&[], &gzip(&content, level), &[]);
        assert!(is_parsed, "level {level}");
    }
}

#[test]
fn any_gzip_stream_is_parsed_wherever_its_input_pauses() {
    for mut rng in seeds(100) {
        let blob = any_gzip(&mut rng);
        let (_, is_parsed) = round_trip(&blob, &blob, &any_pauses(&mut rng, blob.len()));
        assert!(is_parsed);
    }
}

#[test]
fn input_can_pause_at_every_byte() {
    for mut rng in seeds(4) {
        let mut blob = member_with(|writer| (0..8).for_each(|count| put_run(writer, 0, count)));
        blob.extend(gzip(&text(&mut rng, 200), 6));
        let mut members = std::iter::repeat_with(|| any_member(&mut rng));
        blob.extend(members.find(|member| member.len() < 100).unwrap());
        let (frames, is_parsed) = round_trip(&[], &blob, &Vec::from_iter(0..=blob.len()));
        assert!(is_parsed && frames.len() >= 14);
    }
}

#[test]
fn damaged_gzip_survives_the_round_trip() {
    for mut rng in seeds(200) {
        let base = any_gzip(&mut rng);
        let (mut blob, offset) = (base.clone(), rng.usize(..base.len()));
        match rng.u8(..4) {
            0 => blob.truncate(offset),
            1 => blob.extend(noise(&mut rng, offset % 40)),
            2 => blob[offset] ^= 1 << rng.u8(..8),
            // The headers are near the start.
            _ => blob[offset % 80] ^= 1 << rng.u8(..8),
        }
        let (base, blob) = if rng.bool() {
            (base, blob)
        } else {
            (blob, base)
        };
        round_trip(&base, &blob, &any_pauses(&mut rng, blob.len()));
    }
}

#[test]
fn matches_that_tokens_cannot_express_are_opaque() {
    // Each argument is a symbol, and the value and number of its extra bits.
    let is_parsed = |length: (usize, u32, usize), distance: (usize, u32, usize)| {
        let blob = member_with(|writer| {
            put_header(writer, &[256, length.0, 288 + distance.0]);
            writer.put(length.1 << 1 | 1, length.2 + 1);
            writer.put(distance.1 << 1, distance.2 + 1);
            writer.put(0, 1);
        });
        round_trip(&[], &blob, &[]).1
    };
    assert!(is_parsed((285, 0, 0), (29, 8191, 13)), "longest match");
    assert!(is_parsed((284, 30, 5), (0, 0, 0)), "length 257");
    assert!(!is_parsed((284, 31, 5), (0, 0, 0)), "second form of 258");
    assert!(!is_parsed((286, 0, 6), (0, 0, 0)), "reserved length");
    assert!(!is_parsed((285, 0, 0), (30, 0, 14)), "reserved distance");
}

#[test]
fn ambiguous_code_is_opaque() {
    let blob = member_with(|writer| {
        put_header(writer, &[0, 1, 256]);
        writer.put(0, 1);
    });
    assert!(!round_trip(&[], &blob, &[]).1);
}

#[test]
fn gzip_is_parsed_across_segments() {
    let blob = gzip(&noise(&mut Rng::with_seed(0), 2 * MIB + 1), 0);
    let (frames, is_parsed) = round_trip(&blob, &blob, &[]);
    assert!(is_parsed && frames.len() == 3);
}

#[test]
fn every_block_of_an_identical_base_is_found() {
    let blob = gzip(&text(&mut Rng::with_seed(0), MIB), 6);
    let pauses = Vec::from_iter((0..blob.len()).step_by(40 * KIB));
    let gain = gain(&blob, &blob, &pauses);
    assert!(gain >= 100, "{gain}");
}

#[test]
fn unit_above_the_limits_is_opaque() {
    let mut long_name = GZIP_HEADER.to_vec();
    long_name[3] = 8;
    long_name.resize(MAX_UNIT_BYTES + 1, b'a');
    let many_tokens = member_with(|writer| {
        put_run(writer, 0, 2);
        put_run(writer, 0xa7, MAX_UNIT_TOKEN_BYTES / 4);
    });
    for blob in [long_name, many_tokens] {
        let (_, is_parsed) = round_trip(&[], &blob, &[MAX_SEGMENT_BYTES]);
        assert!(!is_parsed);
    }
}

#[test]
fn decoder_accepts_the_longest_token_stream() {
    // Each of these literals takes four bytes. The first block almost completes a segment.
    let count = MAX_UNIT_TOKEN_BYTES / 4;
    let blob = member_with(|writer| {
        put_run(writer, 0xa7, count - 18);
        put_run(writer, 0xa7, count - 1);
    });
    let (frames, is_parsed) = round_trip(&[], &blob, &[]);
    let token_len = u32::from_le_bytes(frames[0][9..13].try_into().unwrap());
    assert!(is_parsed && token_len as usize > 4 * MIB, "{token_len}");
}

#[test]
fn rebuilt_layer_shrinks_tenfold() {
    let mut files = files(0);
    let base = gzip(&tar(&files, 1_700_000_000), 6);
    files[3].1.splice(100..100, *b"a patch");
    let blob = gzip(&tar(&files, 1_712_345_678), 6);
    let gain = gain(&base, &blob, &[blob.len() / 2]);
    assert!(gain >= 10, "{gain}");
}

#[test]
fn moved_files_are_found() {
    let mut files = files(0);
    let base = gzip(&tar(&files, 0), 6);
    files.rotate_left(25);
    let blob = gzip(&tar(&files, 0), 6);
    let gain = gain(&base, &blob, &[blob.len() / 2]);
    assert!(gain >= 5, "{gain}");
}

#[test]
fn moved_raw_data_is_found_across_segments() {
    let base = noise(&mut Rng::with_seed(0), 2 * MIB + 300 * KIB);
    let mut blob = base.clone();
    blob.rotate_right(200 * KIB + 1);
    let gain = gain(&base, &blob, &[]);
    assert!(gain >= 100, "{gain}");
}

#[test]
fn content_is_found_in_a_base_of_any_size() {
    let start = noise(&mut Rng::with_seed(0), 2 * MIB);
    let wanted = &start[300 * KIB..][..MIB];
    let segment = Segment::cut(wanted, &mut Syntax::Opaque, true).unwrap();
    for size in [1 << 28, 1 << 31, 1 << 33, 1 << 40] {
        let mut index = BaseIndex::new(size);
        index.add(&start);
        let extents = index.similar(&segment);
        let frame = segment.encode(&extents, &read_extents(&start, &extents).unwrap());
        let len = frame.unwrap().len();
        assert!(len < MIB / 10, "{len} bytes for a base of {size}");
    }
}

#[test]
fn extents_of_scattered_content_stay_within_the_limits() {
    let base = noise(&mut Rng::with_seed(0), 4 * MIB);
    let samples: Vec<_> = base
        .chunks(64 * KIB)
        .map(|page| &page[..16 * KIB])
        .collect();
    let segment = Segment::cut(&samples.concat(), &mut Syntax::Opaque, true).unwrap();
    let mut index = BaseIndex::new(base.len() as u64);
    index.add(&base);
    let extents = index.similar(&segment);
    let frame = segment.encode(&extents, &read_extents(&base, &extents).unwrap());
    assert!(decode(&base, &frame.unwrap()).unwrap() == samples.concat());
}

#[test]
fn changed_base_is_detected() {
    for mut rng in seeds(20) {
        let content = text(&mut rng, 20 * KIB);
        let blob = gzip(&content, rng.u32(..10));
        let blob = if rng.bool() { blob } else { content };
        let (frames, _) = round_trip(&blob, &blob, &[]);
        let mut base = blob.clone();
        base[rng.usize(..blob.len())] ^= 1 << rng.u8(..8);
        assert!(decode(&base, &frames[0]).is_err());
    }
}

#[test]
fn frame_header_is_checked() {
    let header = |version, len: usize, token_len: usize, extents: &[(usize, u8)]| {
        let mut bytes = vec![version];
        for field in [len, 0, token_len] {
            bytes.put_u32_le(field as u32);
        }
        bytes.put_u8(extents.len() as u8);
        for (len, syntax) in extents {
            bytes.put_u64_le(u64::MAX);
            bytes.put_u32_le(*len as u32);
            bytes.put_u8(*syntax);
        }
        Bytes::from(bytes)
    };
    let max_tokens = 4 * MIB + 4 * KIB;
    let largest = header(1, MIB, max_tokens, &[(MIB, 7), (MIB, 8), (MIB, 9)]);
    assert!(Frame::parse(largest.clone()).is_ok());
    let invalid = [
        header(2, 1, 1, &[]),
        header(1, 0, 1, &[]),
        header(1, MIB + 1, 1, &[]),
        header(1, 1, max_tokens + 1, &[]),
        header(1, 1, 1, &[(3 * MIB, 9), (1, 9)]),
        header(1, 1, 1, &[(1, 10)]),
    ];
    let truncated = (0..largest.len()).map(|len| largest.slice(..len));
    for bytes in truncated.chain(invalid) {
        assert!(Frame::parse(bytes.clone()).is_err(), "{bytes:?}");
    }
}

#[test]
fn frame_must_match_its_header() {
    let (frames, _) = round_trip(&[], b"some raw data", &[]);
    // The length, the checksum and the length of the tokens.
    for offset in [1, 5, 9] {
        let mut frame = frames[0].to_vec();
        frame[offset] -= 1;
        assert!(decode(&[], &frame).is_err(), "offset {offset}");
    }
}

#[test]
fn sketches_overlap_only_for_related_layers() {
    let (files, unrelated) = (files(0), files(1));
    let (mut renamed, mut rewritten) = (unrelated.clone(), unrelated.clone());
    for (number, (name, content)) in files.iter().enumerate() {
        renamed[number].1.clone_from(content);
        rewritten[number].0.clone_from(name);
    }
    for pack in [|tar: Vec<u8>| tar, |tar: Vec<u8>| gzip(&tar, 6)] {
        let base = pack(tar(&files, 0));
        let shared = |files| overlap(&base, &pack(tar(files, 1)));
        assert!(shared(&renamed) >= 50, "{}", shared(&renamed));
        assert!(shared(&rewritten) >= 8, "{}", shared(&rewritten));
        assert!(shared(&unrelated) <= 2, "{}", shared(&unrelated));
    }
}

/// Nodes of different releases decode each other's frames, so these values must never change.
#[test]
fn wire_format_is_stable() {
    // The blob repeats each extent, and adds a member with every kind of record and token.
    let [base, blob, golden] = [
        "1f8b08000000000000ff4a4c4a4a4c4c041149896062f972201f8411200928bd1c2499b41ca412c4052b85e8\
         0331004acb2c2a2e51809015a3000900000000ffff4bcd4b010099200858630100001f8b08000000000000ff\
         34888911003008c2664d9673cd8a568e0b0f6009341c3630ca369bcb7fa73b661b4fc5a9c9f979290a50aa62\
         14200100000000ffff4bcd4b0100f28c89b765010000536f6d652072617720646174612c20746f6f2e",
        "1f8b08000000000000ff4a4c4a4a4c4c041149896062f972201f8411200928bd1c2499b41ca412c4052b85e8\
         0331004acb2c2a2e51809015a3000900000000ffff4bcd4b010099200858630100001f8b08000000000000ff\
         34888911003008c2664d9673cd8a568e0b0f6009341c3630ca369bcb7fa73b661b4fc5a9c9f979290a50aa62\
         14200100000000ffff4bcd4b0100f28c89b7650100001f8b08000000000000ff2c8a8109000008c26e9dcff9\
         66a509e206c2c620ed2a6385282a7eea36f235bd8f4a32328b52142064c528400200000000ffff4bcd4b0100\
         3c026b01630100001f8b08000000000000ff011300ecff536f6d652072617720646174612c20746f6f2ebe3f\
         092c13000000",
        "010e0100009015308d450200000300000000000000004e00000008790000000000000021000000059a000000\
         00000000130000000928b52ffd6045018d060042c9212b7055d3189c2bf6ab818041004864218ed07154c5c2\
         3f22722d7782232dfea2e233a14069b6dd44c8de3b05ff85c9c526e0f3f51bde8ffa45a0423a269047e5435c\
         8dd02e807b8c3b803b0f44b84bd33ba7aa06258fd464009d8ca4a35e6a1bf6a6cbb83aacde5e80f6295a9d5b\
         6fffedd423b8736855b52aaeb171281846d6518809174b622e1a006084401c11003724f9b1d50158049a9b46\
         92be19d233cf7536d3230b23b6dad0a4352c82786f31997555dbeddb56dada451ca94828e159c1c57b61e4b6\
         8d32044409d40202",
    ]
    .map(|digits| hex::decode(digits).unwrap());
    assert_eq!(decode(&base, &golden).unwrap(), blob);

    // Another version of zstd may compress differently, so only the header is compared.
    let extents = [
        (0..78, Syntax::Member),
        (121..154, Syntax::Block(5)),
        (154..173, Syntax::Opaque),
    ];
    let extents = extents.map(|(range, syntax)| Extent { range, syntax });
    let segment = Segment::cut(&blob, &mut Syntax::Member, true).unwrap();
    let frame = segment.encode(&extents, &read_extents(&base, &extents).unwrap());
    let header_len = 14 + 13 * extents.len();
    assert_eq!(frame.unwrap()[..header_len], golden[..header_len]);
}
