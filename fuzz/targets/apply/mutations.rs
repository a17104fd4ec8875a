//! Replays the recorded logs, which have every command and extension, with extreme and inconsistent values.
//!
//! The mutations work on the wire format, so they cover a new command or field without a generator.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use arbitrary::{Result, Unstructured};
#[cfg(fuzzing)]
use libfuzzer_sys::arbitrary;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};
use roadstead::consensus::fuzzing::{ApplyError, Pending, apply};
use roadstead::db::kv::Kv;
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::proto::state::v1::command::Body;
use roadstead::model::proto::state::v1::entry::Payload;
use roadstead::state::machine::COMMAND_VERSION;
use serde_json::Value;

const NUMBERS: [u64; 9] = [0, 1, 2, 3, 99, 1 << 31, u32::MAX as u64, 1 << 63, u64::MAX];
const TEXTS: [&str; 10] = [
    "", "a", "*", "a/", "a\0b", "é", "r1", "sha256:", "a:b@c", "{}",
];

static LOGS: LazyLock<Vec<Vec<pb::Entry>>> = LazyLock::new(|| {
    let bytes =
        zstd::decode_all(&include_bytes!("../../../cluster-tests/formats/logs.zst")[..]).unwrap();
    let mut rest = &bytes[..];
    let entries = Vec::from_iter(std::iter::from_fn(|| {
        pb::Entry::decode_length_delimited(&mut rest).ok()
    }));
    entries
        .chunk_by(|_, next| next.id.unwrap().index > 0)
        .map(<[_]>::to_vec)
        .collect()
});

#[derive(Clone)]
enum Field {
    Number(u64),
    Bytes(Vec<u8>),
}

fn parse(mut bytes: &[u8]) -> Option<Vec<(u64, Field)>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let (key, value) = (
            decode_varint(&mut bytes).ok()?,
            decode_varint(&mut bytes).ok()?,
        );
        fields.push((
            key >> 3,
            match key & 7 {
                0 => Field::Number(value),
                2 => Field::Bytes(bytes.split_off(..value as usize)?.to_vec()),
                _ => return None,
            },
        ));
    }
    Some(fields)
}

fn encode(fields: Vec<(u64, Field)>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (tag, field) in fields {
        match field {
            Field::Number(number) => {
                encode_varint(tag << 3, &mut bytes);
                encode_varint(number, &mut bytes);
            }
            Field::Bytes(content) => {
                encode_varint(tag << 3 | 2, &mut bytes);
                encode_varint(content.len() as u64, &mut bytes);
                bytes.extend(content);
            }
        }
    }
    bytes
}

struct Mutator<'a, 'b> {
    u: &'a mut Unstructured<'b>,
    /// The names and digests of the log so far.
    seen: Vec<String>,
}

impl Mutator<'_, '_> {
    fn text(&mut self, old: &str) -> Result<String> {
        self.seen.push(old.to_owned());
        let similar = Vec::from_iter(
            self.seen
                .iter()
                .filter(|it| it.len().abs_diff(old.len()) < 9),
        );
        Ok(match self.u.int_in_range(0..=9)? {
            0 => self
                .u
                .choose(&["a", "€"])?
                .repeat(*self.u.choose(&[300, 70_000])?),
            1..=4 => (*self.u.choose(&TEXTS)?).to_owned(),
            _ => (*self.u.choose(&similar)?).clone(),
        })
    }

    fn json(&mut self, value: &mut Value) -> Result<()> {
        match value {
            Value::Number(_) => *value = (*self.u.choose(&NUMBERS)?).into(),
            Value::Bool(flag) => *flag = !*flag,
            Value::String(text) => *text = self.text(text)?,
            Value::Array(items) if self.u.ratio(1, 4)? => items.clear(),
            Value::Array(items) => {
                let item = self.u.choose_iter(items.iter_mut())?;
                self.json(item)?;
            }
            Value::Object(fields) if self.u.ratio(7, 8)? => {
                let field = self.u.choose_iter(fields.values_mut())?;
                self.json(field)?;
            }
            _ => *value = Value::Null,
        }
        Ok(())
    }

    /// Changes one part of a message, a JSON document or a text.
    fn bytes(&mut self, bytes: &[u8]) -> Result<Vec<u8>> {
        let json = bytes.strip_prefix(b"+extension").unwrap_or(bytes);
        if let Ok(mut value @ Value::Object(_)) = serde_json::from_slice(json) {
            self.json(&mut value)?;
            return Ok([
                &bytes[..bytes.len() - json.len()],
                value.to_string().as_bytes(),
            ]
            .concat());
        }
        let Some(mut fields) = parse(bytes) else {
            return Ok(self.text(&String::from_utf8_lossy(bytes))?.into_bytes());
        };
        let (at, tag) = (
            self.u.choose_index(fields.len().max(1))?,
            self.u.int_in_range(1..=16)?,
        );
        match (self.u.int_in_range(0..=9)?, fields.get_mut(at)) {
            (0, _) => fields.push((tag, Field::Bytes(self.text("")?.into_bytes()))),
            (1, _) | (_, None) => fields.push((tag, Field::Number(*self.u.choose(&NUMBERS)?))),
            (2, _) => drop(fields.remove(at)),
            (3, _) => fields.push(fields[at].clone()),
            (_, Some((_, Field::Number(number)))) => *number = *self.u.choose(&NUMBERS)?,
            (_, Some((_, Field::Bytes(content)))) => *content = self.bytes(content)?,
        }
        Ok(encode(fields))
    }

    fn command(&mut self, command: &pb::Command) -> Option<pb::Command> {
        let mut fields = parse(&command.encode_to_vec())?;
        let bytes = match fields.last_mut()? {
            (_, Field::Bytes(body)) if self.u.ratio(9, 10).ok()? => {
                *body = self.bytes(body).ok()?;
                encode(fields)
            }
            _ => self.bytes(&encode(fields)).ok()?,
        };
        pb::Command::decode(&bytes[..]).ok()
    }
}

/// Applies a mutant of each command. Some replace their originals, so that later commands meet their effects.
fn replay(log: &[pb::Entry], u: &mut Unstructured) -> std::result::Result<(), String> {
    let (tree, mut kept) = (Kv::memory().tree("state").unwrap(), String::new());
    let version = *u
        .choose(&[7, 12, COMMAND_VERSION, COMMAND_VERSION])
        .unwrap();
    let mut mutator = Mutator {
        u,
        seen: Vec::new(),
    };
    for mut entry in log.iter().cloned() {
        let mut mutant = None;
        if let Some(Payload::Command(command)) = &mut entry.payload {
            if let Some(Body::CreateCluster(create)) = &mut command.body {
                create.version = version;
            }
            mutant = mutator.command(command).map(|it| pb::Entry {
                id: entry.id,
                payload: Some(Payload::Command(it)),
            });
        }
        for tried in mutant.iter().chain([&entry]) {
            let describe = || format!("\n{:.900}", format!("{:?}", tried.payload));
            let applied =
                match catch_unwind(AssertUnwindSafe(|| apply(&Pending::new(&tree), tried))) {
                    Ok(Ok(applied)) => applied,
                    Ok(Err(ApplyError::Unknown { .. })) => continue,
                    failure => {
                        return Err(format!(
                            "{:.200}{}\nafter{kept}",
                            format!("{:?}", failure.map(|it| it.err())),
                            describe()
                        ));
                    }
                };
            if *tried == entry || mutator.u.int_in_range(0..=7) == Ok(7) {
                kept.extend((*tried != entry).then(describe));
                tree.apply(applied.batch).unwrap();
                break;
            }
        }
        if mutator.u.is_empty() {
            break;
        }
    }
    Ok(())
}

pub fn run(u: &mut Unstructured) {
    replay(u.choose(&LOGS).unwrap(), u).unwrap();
}

#[test]
fn no_mutation_of_a_recorded_command_fails() {
    let number =
        |name, default| std::env::var(name).map_or(default, |it| it.parse::<u64>().unwrap());
    let mut rng = fastrand::Rng::with_seed(number("ROADSTEAD_SEED", 1));
    let logs = LOGS
        .iter()
        .cycle()
        .take(number("ROADSTEAD_ROUNDS", 1000) as usize);
    let failures = Vec::from_iter(logs.filter_map(|log| {
        let mut input = vec![0; 32 * log.len()];
        rng.fill(&mut input);
        replay(log, &mut Unstructured::new(&input)).err()
    }));
    assert!(failures.is_empty(), "\n\n{}", failures.join("\n\n"));
}
