//! Decodes protobuf messages and JSON records from disk or the network. Malformed input causes an
//! `InvalidData` error, never a panic.

use std::{fmt, io};

use prost::Message;
use serde::de::DeserializeOwned;

/// Returns an `InvalidData` error with the given message.
pub fn invalid(message: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.to_string())
}

/// Decodes a message. `description` names it in the error.
pub fn decode<T: Message + Default>(description: &str, bytes: &[u8]) -> io::Result<T> {
    T::decode(bytes).map_err(|error| invalid(format!("invalid {description}: {error}")))
}

/// Decodes a stored record that has no protobuf message.
pub(crate) fn decode_json<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    serde_json::from_slice(bytes).map_err(|error| invalid(format!("invalid record: {error}")))
}
