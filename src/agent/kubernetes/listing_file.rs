//! Reads the output of one or more runs of `kubectl get -o json`, or one reference per line.
//!
//! Only one object is in memory at a time, because the listing of a large cluster has hundreds of megabytes.

use std::fmt;
use std::io::{self, BufRead, Read};

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::agent::kubernetes::listing::Listing;
use crate::util::input_file::MAX_MIB;

/// Bounds the memory for a list of references. A report may have far fewer.
const MAX_REFERENCES: usize = 1_000_000;

/// One top-level object. As a visitor, it reads both the object and its `items`.
struct Document<'a> {
    listing: &'a mut Listing,
    fields: Map<String, Value>,
    /// The items without a `kind`, which must wait until the list's own `kind` has been read.
    /// `None` if the object is not a list.
    deferred: Option<Vec<Value>>,
}

impl<'de> DeserializeSeed<'de> for &mut Document<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, items: D) -> Result<(), D::Error> {
        items.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Document<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("Kubernetes objects")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            if key == "items" {
                map.next_value_seed(&mut *self)?;
            } else {
                self.fields.insert(key, map.next_value()?);
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let deferred = self.deferred.get_or_insert_default();
        while let Some(item) = items.next_element::<Value>()? {
            match self
                .fields
                .get("kind")
                .or(item.get("kind"))
                .and_then(Value::as_str)
            {
                Some(kind) => self.listing.add_object(&item, kind),
                None => deferred.push(item),
            }
        }
        Ok(())
    }
}

/// Skips white space, and returns the next byte. Adds the skipped lines to `line`.
fn peek(text: &mut impl BufRead, line: &mut usize) -> io::Result<Option<u8>> {
    loop {
        match text.fill_buf()?.first().copied() {
            Some(byte) if byte.is_ascii_whitespace() => *line += usize::from(byte == b'\n'),
            next => return Ok(next),
        }
        text.consume(1);
    }
}

/// Adds one JSON object or list to `listing`. Rejects an error response and a partial list, because
/// the images that they omit would lose their protection from deletion.
fn read_document(text: impl Read, listing: &mut Listing) -> Result<(), String> {
    let mut document = Document {
        listing,
        fields: Map::new(),
        deferred: None,
    };
    serde_json::Deserializer::from_reader(text)
        .deserialize_map(&mut document)
        .map_err(|error| format!("it is not a complete Kubernetes listing: {error}"))?;
    let (object, items) = (Value::Object(document.fields), document.deferred);
    if object["kind"] == "Status" {
        return Err("it is not a complete Kubernetes listing: it contains an error".to_owned());
    } else if object["metadata"]["continue"]
        .as_str()
        .is_some_and(|token| !token.is_empty())
    {
        return Err("it is only one page of a Kubernetes listing".to_owned());
    }
    for item in items.as_deref().unwrap_or(std::slice::from_ref(&object)) {
        listing.add_object(item, object["kind"].as_str().unwrap_or_default());
    }
    Ok(())
}

/// Reads a listing. Its first character decides the format: `{` for JSON, and otherwise one
/// reference per line.
pub fn read(mut text: impl BufRead) -> Result<Listing, String> {
    let (mut listing, mut number, mut first) = (Listing::default(), 0, None);
    while let Some(next) = peek(&mut text, &mut number).map_err(|error| error.to_string())? {
        let is_first = first.is_none();
        if *first.get_or_insert(next) == b'{' {
            read_document(&mut text, &mut listing)?;
            continue;
        }
        let mut line = String::new();
        number += 1;
        let len = (&mut text)
            .take(MAX_MIB << 20)
            .read_line(&mut line)
            .map_err(|error| format!("line {number}: {error}"))?;
        if len as u64 == MAX_MIB << 20 || listing.images.len() > MAX_REFERENCES {
            return Err(format!(
                "it has a line of {MAX_MIB} MiB, or more than {MAX_REFERENCES} references"
            ));
        } else if is_first
            && ["[", "apiVersion:", "---"]
                .iter()
                .any(|start| line.starts_with(start))
        {
            return Err("it is YAML or a JSON array".to_owned());
        }
        listing
            .add_line(&line)
            .map_err(|error| format!("line {number} is not an image reference: {error}"))?;
    }
    if listing.images.is_empty() && listing.possible_images.is_empty() {
        return Err("it lists no images".to_owned());
    }
    Ok(listing)
}
