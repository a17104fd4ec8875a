//! The encodings of stored values. The state hash covers the encoded bytes, so none may change.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::db::decode::{decode, decode_json, invalid};
use crate::model::access::networks::Networks;
use crate::model::exposure::summarize;
use crate::model::policy::SignerRules;
use crate::model::proto::state::v1 as pb;

/// The number of parsed network rules that a thread retains.
const MAX_PARSED_RULES: usize = 256;

/// Converts between the values of a table and their bytes.
pub trait Codec {
    /// The type that is written.
    type Input;
    /// The type that is read.
    type Value;

    fn encode(input: &Self::Input) -> Bytes;

    fn decode(bytes: &[u8]) -> io::Result<Self::Value>;

    /// Like [`Self::decode`], but the value may share `bytes`.
    fn decode_owned(bytes: Bytes) -> io::Result<Self::Value> {
        Self::decode(&bytes)
    }
}

/// A message of `proto/state.proto`.
pub struct Proto<M>(PhantomData<M>);

impl<M: Message + Default> Codec for Proto<M> {
    type Input = M;
    type Value = M;

    fn encode(message: &M) -> Bytes {
        message.encode_to_vec().into()
    }

    fn decode(bytes: &[u8]) -> io::Result<M> {
        decode("state record", bytes)
    }
}

/// A message with some of the fields of `M`, which is cheaper to decode.
pub(crate) trait PartOf<M>: Message + Default {
    fn decode_part(bytes: impl Buf) -> io::Result<Self> {
        Self::decode(bytes).map_err(|error| invalid(format!("invalid state record: {error}")))
    }
}

/// JSON. The state hash covers the names and order of the fields.
pub(crate) struct Json<T>(PhantomData<T>);

impl<T: Serialize + DeserializeOwned> Codec for Json<T> {
    type Input = T;
    type Value = T;

    fn encode(record: &T) -> Bytes {
        let json = serde_json::to_vec(record);
        json.expect("the keys of stored maps are strings").into()
    }

    fn decode(bytes: &[u8]) -> io::Result<T> {
        decode_json(bytes)
    }
}

/// No value: the key itself is the information.
pub struct Empty;

impl Codec for Empty {
    type Input = ();
    type Value = ();

    fn encode((): &()) -> Bytes {
        Bytes::new()
    }

    fn decode(_: &[u8]) -> io::Result<()> {
        Ok(())
    }
}

/// Bytes that are stored as they are.
pub struct Raw;

impl Codec for Raw {
    type Input = Bytes;
    type Value = Bytes;

    fn encode(bytes: &Bytes) -> Bytes {
        bytes.clone()
    }

    fn decode(bytes: &[u8]) -> io::Result<Bytes> {
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn decode_owned(bytes: Bytes) -> io::Result<Bytes> {
        Ok(bytes)
    }
}

/// UTF-8 text.
pub struct Text;

impl Codec for Text {
    type Input = String;
    type Value = String;

    fn encode(text: &String) -> Bytes {
        Bytes::copy_from_slice(text.as_bytes())
    }

    fn decode(bytes: &[u8]) -> io::Result<String> {
        Ok(String::from_utf8_lossy(bytes).into_owned())
    }
}

/// One byte: 1 for true, and 0 for false.
pub struct Flag;

impl Codec for Flag {
    type Input = bool;
    type Value = bool;

    fn encode(flag: &bool) -> Bytes {
        Bytes::copy_from_slice(&[u8::from(*flag)])
    }

    fn decode(bytes: &[u8]) -> io::Result<bool> {
        Ok(bytes.first() == Some(&1))
    }
}

/// A big-endian number. A value of another length reads as the default.
pub struct Number<T>(PhantomData<T>);

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Codec for Number<$number> {
            type Input = $number;
            type Value = $number;

            fn encode(number: &$number) -> Bytes {
                Bytes::copy_from_slice(&number.to_be_bytes())
            }

            fn decode(bytes: &[u8]) -> io::Result<$number> {
                Ok(bytes.try_into().map_or(0, <$number>::from_be_bytes))
            }
        }
    )*};
}

numbers!(u32, u64);

impl Codec for Number<Option<u64>> {
    type Input = Option<u64>;
    type Value = Option<u64>;

    fn encode(number: &Option<u64>) -> Bytes {
        number.as_ref().map_or(Bytes::new(), Number::<u64>::encode)
    }

    fn decode(bytes: &[u8]) -> io::Result<Option<u64>> {
        Ok(bytes.try_into().ok().map(u64::from_be_bytes))
    }
}

/// Names, separated by commas.
pub(crate) struct Names;

impl Codec for Names {
    type Input = BTreeSet<String>;
    type Value = BTreeSet<String>;

    fn encode(names: &BTreeSet<String>) -> Bytes {
        let names = Vec::from_iter(names.iter().map(String::as_str));
        names.join(",").into()
    }

    fn decode(bytes: &[u8]) -> io::Result<BTreeSet<String>> {
        let names = String::from_utf8_lossy(bytes);
        Ok(names.split_terminator(',').map(str::to_owned).collect())
    }
}

/// A network rule, in the words of its command.
pub(crate) struct NetworkRule;

impl Codec for NetworkRule {
    type Input = String;
    type Value = Networks;

    fn encode(text: &String) -> Bytes {
        Text::encode(text)
    }

    /// Every request of a limited account needs its rule, so the results are cached.
    fn decode(bytes: &[u8]) -> io::Result<Networks> {
        thread_local! {
            static PARSED: RefCell<BTreeMap<Vec<u8>, Networks>> = const { RefCell::new(BTreeMap::new()) };
        }
        PARSED.with_borrow_mut(|parsed| {
            if let Some(networks) = parsed.get(bytes) {
                return Ok(networks.clone());
            }
            let networks =
                Networks::parse_rule(&String::from_utf8_lossy(bytes)).map_err(invalid)?;
            if parsed.len() >= MAX_PARSED_RULES {
                parsed.clear();
            }
            parsed.insert(bytes.to_vec(), networks.clone());
            Ok(networks)
        })
    }
}

/// A signer's rules as one line of JSON, followed by its trusted roots.
pub(crate) struct SignerLines;

impl Codec for SignerLines {
    type Input = (SignerRules, String);
    type Value = (SignerRules, Bytes);

    fn encode((rules, roots): &Self::Input) -> Bytes {
        let rules = Json::<SignerRules>::encode(rules);
        [&rules[..], b"\n", roots.as_bytes()].concat().into()
    }

    fn decode(bytes: &[u8]) -> io::Result<Self::Value> {
        Self::decode_owned(Bytes::copy_from_slice(bytes))
    }

    fn decode_owned(bytes: Bytes) -> io::Result<Self::Value> {
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let end = end.ok_or_else(|| invalid("invalid signer record"))?;
        Ok((decode_json(&bytes[..end])?, bytes.slice(end + 1..)))
    }
}

/// A log index (8 bytes), followed by a digest as text.
pub(crate) struct LedgerEntry;

impl Codec for LedgerEntry {
    type Input = (u64, String);
    type Value = (u64, String);

    fn encode((index, digest): &(u64, String)) -> Bytes {
        [&index.to_be_bytes(), digest.as_bytes()].concat().into()
    }

    fn decode(bytes: &[u8]) -> io::Result<(u64, String)> {
        let parts = bytes.split_first_chunk();
        let (index, digest) = parts.ok_or_else(|| invalid("sync ledger entry"))?;
        Ok((u64::from_be_bytes(*index), Text::decode(digest)?))
    }
}

/// The summary of scan results, which `model::exposure` evaluates without decoding it.
pub(crate) struct ScanSummary;

impl Codec for ScanSummary {
    type Input = pb::VerdictRecord;
    type Value = Bytes;

    fn encode(record: &pb::VerdictRecord) -> Bytes {
        summarize(record).into()
    }

    fn decode(bytes: &[u8]) -> io::Result<Bytes> {
        Raw::decode(bytes)
    }
}
