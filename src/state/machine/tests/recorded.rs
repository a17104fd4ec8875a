//! Replays recorded logs at every cluster version, and compares the state hashes with recorded ones.
//! A difference means that nodes of different releases would diverge.
//!
//! The files are in `cluster-tests/formats`.
//! `logs.zst` has length-delimited entries, and each index 0 begins a new log. `hashes.txt` has a line
//! for each log, with a column for each version. `ROADSTEAD_BLESS=1` rewrites only the columns of
//! unreleased versions, and adds lines for new logs.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::ops::RangeInclusive;

use pb::command::Body;
use pb::entry::Payload;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::db::kv::store::Kv;
use crate::model::proto::state::v1 as pb;
use crate::state::COMMAND_VERSION;
use crate::state::machine::applied::state_hash;
use crate::state::machine::commands::apply;
use crate::state::machine::json_commands::decode;
use crate::state::machine::previous_release::encode;
use crate::state::machine::tests::replica::Replica;
use crate::state::machine::transaction::Pending;
use crate::state::machine::version::{MIN_SERVING_VERSION, of_command};

const VERSIONS: RangeInclusive<u32> = 4..=COMMAND_VERSION;
const LAST_RELEASED: u32 = 18;
/// The highest version to which a log raises a cluster. The recorded hashes depend on this value.
const MAX_RAISED_VERSION: u32 = 13;

fn file(name: &str) -> String {
    format!(
        "{}/cluster-tests/formats/{name}",
        env!("CARGO_MANIFEST_DIR")
    )
}

fn logs() -> Vec<Vec<pb::Entry>> {
    let bytes = zstd::decode_all(&std::fs::read(file("logs.zst")).unwrap()[..]).unwrap();
    let (mut rest, mut logs) = (&bytes[..], Vec::new());
    while !rest.is_empty() {
        let entry = pb::Entry::decode_length_delimited(&mut rest).unwrap();
        if entry.id.unwrap().index == 0 {
            logs.push(Vec::new());
        }
        logs.last_mut().unwrap().push(entry);
    }
    logs
}

impl Replica {
    /// Appends the log to `logs.zst` if `ROADSTEAD_RECORD` is set.
    pub(crate) fn record_on_request(&self) {
        if std::env::var_os("ROADSTEAD_RECORD").is_none() {
            return;
        }
        let mut log = Vec::<u8>::new();
        for mut entry in self.log.iter().cloned() {
            if let Some(Payload::Command(command)) = &mut entry.payload {
                let needed = of_command(command.body.as_ref().unwrap());
                command.version = needed.max(MIN_SERVING_VERSION);
            }
            log.extend(entry.encode_length_delimited_to_vec());
        }
        let logs = std::fs::File::options().append(true).open(file("logs.zst"));
        zstd::stream::copy_encode(&log[..], logs.unwrap(), 19).unwrap();
    }
}

/// Applies `log` to a cluster that is created at `version`, without the commands that such a cluster
/// cannot propose. Returns a checksum of the state hashes after all entries.
fn replay(log: &[pb::Entry], mut version: u32) -> String {
    let (tree, mut checksum) = (Kv::memory().tree("state").unwrap(), Sha256::new());
    for mut entry in log.iter().cloned() {
        if let Some(Payload::Command(command)) = &mut entry.payload {
            match &mut command.body {
                Some(Body::CreateCluster(create)) => create.version = version,
                Some(Body::RaiseVersion(raise)) if raise.to <= MAX_RAISED_VERSION => {
                    version = version.max(raise.to)
                }
                _ if command.version > version => continue,
                _ => {}
            }
        }
        if let Ok(applied) = apply(&Pending::new(&tree), &entry) {
            tree.apply(applied.batch).unwrap();
            checksum.update(state_hash(&tree).unwrap().1);
        }
    }
    hex::encode(&checksum.finalize()[..4])
}

#[test]
fn recorded_logs_produce_the_recorded_states() {
    let recorded = std::fs::read_to_string(file("hashes.txt")).unwrap();
    let (mut recorded, mut current, mut differences) =
        (recorded.lines(), String::new(), Vec::new());
    let is_blessing = std::env::var_os("ROADSTEAD_BLESS").is_some();
    for (n, log) in logs().iter().enumerate() {
        let hashes = Vec::from_iter(VERSIONS.map(|version| replay(log, version)));
        let mut expected = recorded.next().into_iter().flat_map(|line| line.split(' '));
        for (version, hash) in VERSIONS.zip(&hashes) {
            let expected = expected.next();
            let is_blessed = is_blessing && (expected.is_none() || version > LAST_RELEASED);
            if expected != Some(hash) && !is_blessed {
                differences.push(format!("log {n} at version {version}"));
            }
        }
        current += &(hashes.join(" ") + "\n");
    }
    assert!(
        differences.is_empty(),
        "the state differs for {differences:?}"
    );
    if is_blessing {
        std::fs::write(file("hashes.txt"), current).unwrap();
    }
}

#[test]
fn recorded_logs_have_every_kind_of_command() {
    let kind = |entry: &pb::Entry| match &entry.payload {
        Some(Payload::Command(pb::Command {
            body: Some(body), ..
        })) => {
            let text = format!("{:?}", decode(body));
            text.split('(').next().map(str::to_lowercase)
        }
        _ => None,
    };
    let recorded = BTreeSet::from_iter(logs().iter().flatten().filter_map(kind));
    let schema = include_str!("../../../../proto/state.proto");
    let body = schema
        .split(
            "
message Command {",
        )
        .nth(1)
        .unwrap()
        .split("oneof body {")
        .nth(1)
        .unwrap();
    let fields = body.lines().take_while(|line| line.trim() != "}");
    let kinds = fields.filter_map(|line| {
        Some(
            line.split("//")
                .next()?
                .split_whitespace()
                .nth(1)?
                .replace('_', ""),
        )
    });
    let kinds = Vec::from_iter(kinds);
    assert!(kinds.len() >= recorded.len());
    let missing = Vec::from_iter(kinds.iter().filter(|kind| !recorded.contains(*kind)));
    assert!(
        missing.is_empty(),
        "append a log with {missing:?} to logs.zst"
    );
}

/// Returns `log` with each command changed by `change`.
fn rewritten(mut log: Vec<pb::Entry>, change: impl Fn(&Body) -> Body) -> Vec<pb::Entry> {
    for entry in &mut log {
        if let Some(Payload::Command(command)) = &mut entry.payload {
            command.body = command.body.as_ref().map(&change);
        }
    }
    log
}

#[test]
fn a_command_has_the_same_effect_as_json_and_as_protobuf() {
    let mut converted = 0;
    for log in logs() {
        let protobuf = rewritten(log.clone(), |body| decode(body).into_owned());
        if protobuf == log {
            continue;
        }
        converted += 1;
        let current = rewritten(protobuf.clone(), |body| {
            encode(body.clone(), COMMAND_VERSION)
        });
        assert_eq!(current, protobuf);
        let json = rewritten(protobuf.clone(), |body| encode(body.clone(), LAST_RELEASED));
        assert_eq!(
            rewritten(json.clone(), |body| decode(body).into_owned()),
            protobuf
        );
        // The recorded entries use only the messages that 0.8.0 knows.
        assert_eq!(messages(&json), messages(&log));
        for version in [LAST_RELEASED, COMMAND_VERSION] {
            assert_eq!(replay(&protobuf, version), replay(&log, version));
        }
    }
    assert!(converted >= 10, "{converted}");
}

/// Returns the kind of each command and configuration step.
fn messages(log: &[pb::Entry]) -> Vec<String> {
    let mut kinds = Vec::new();
    for entry in log {
        if let Some(Payload::Command(pb::Command {
            body: Some(body), ..
        })) = &entry.payload
        {
            kinds.push(format!("{:?}", discriminant(body)));
            if let Body::ApplyConfiguration(apply) = body {
                let steps = apply.steps.iter().flat_map(|step| &step.body);
                kinds.extend(steps.map(|step| format!("{:?}", discriminant(step))));
            }
        }
    }
    kinds
}
