//! The keys in `secrets.key_file`, which encrypt the secrets in the replicated state with
//! AES-256-GCM.
//!
//! The associated data is the key ID, the field's name and the record's key in the state, so a
//! ciphertext cannot be moved to another record or field.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock, RwLockReadGuard};

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

use crate::model::secret::{CIPHERTEXT_PREFIX, Secret, split_ciphertext};
use crate::util::input_file;
use crate::util::locks::RwLocked;
use crate::util::volume_probe::is_shortage;

const MAX_FILE_BYTES: u64 = 8 << 10;
const KEY_ID_BYTES: usize = 8;

/// An unusable key file, or a missing key. The message never contains a key.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct KeyError(String);

impl From<KeyError> for io::Error {
    fn from(error: KeyError) -> io::Error {
        io::Error::other(error)
    }
}

/// A node's keys. Clones share them. The default has no file and no keys.
#[derive(Clone, Default)]
pub struct Keyring(Option<Arc<(PathBuf, RwLock<Keys>)>>);

#[derive(Default)]
struct Keys {
    /// The IDs of the keys that the file had at the last read, in its order.
    in_file: Vec<String>,
    /// Every key that was ever read, so that a mistaken edit does not stop a running node.
    by_id: BTreeMap<String, RandomizedNonceKey>,
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn parse_keys(bytes: Vec<u8>) -> Result<Vec<(String, RandomizedNonceKey)>, String> {
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!("it is larger than {MAX_FILE_BYTES} bytes"));
    }
    let bytes = input_file::decode(&bytes).map_err(|error| error.to_string())?;
    let text = str::from_utf8(&bytes).map_err(|_| "it is not UTF-8 text")?;
    let lines = text.split(['\n', '\r']).map(str::trim);
    let mut keys = Vec::new();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let bytes = STANDARD.decode(line).unwrap_or_default();
        let key = RandomizedNonceKey::new(&AES_256_GCM, &bytes).map_err(|_| {
            format!(
                "key {} is not 32 bytes in base64, as `openssl rand -base64 32` prints them",
                keys.len() + 1
            )
        })?;
        let hash = Sha256::digest([b"roadstead-secrets-key\0", &bytes[..]].concat());
        keys.push((hex::encode(&hash[..KEY_ID_BYTES]), key));
    }
    if keys.is_empty() {
        return Err("it contains no key".to_owned());
    }
    Ok(keys)
}

fn associated_data(key_id: &str, record: &[u8], field: &str) -> Aad<Vec<u8>> {
    Aad::from([key_id.as_bytes(), field.as_bytes(), record].join(&0))
}

impl Keyring {
    /// Reads the file at `path`, if there is one.
    pub fn open(path: Option<&Path>) -> Result<Keyring, KeyError> {
        let keyring = Keyring(path.map(|path| Arc::new((path.to_owned(), RwLock::default()))));
        keyring.reload().map(|()| keyring)
    }

    /// Reads the file again. An unusable file counts as empty. This call blocks.
    pub fn reload(&self) -> Result<(), KeyError> {
        self.reload_with(read_file)
    }

    fn reload_with(&self, read: fn(&Path) -> io::Result<Vec<u8>>) -> Result<(), KeyError> {
        let Some((path, keys)) = self.0.as_deref() else {
            return Ok(());
        };
        let read = read(path);
        // A lack of file descriptors or memory says nothing about the file.
        if read.as_ref().is_err_and(is_shortage) && !self.ids().is_empty() {
            return Ok(());
        }
        let read = read.map_err(|error| error.to_string()).and_then(parse_keys);
        let mut keys = keys.write_locked();
        keys.in_file.clear();
        let unusable = |reason| {
            KeyError(format!(
                "failed to read the key file {}: {reason}",
                path.display()
            ))
        };
        for (id, key) in read.map_err(unusable)? {
            keys.in_file.push(id.clone());
            keys.by_id.insert(id, key);
        }
        Ok(())
    }

    fn keys(&self) -> Option<RwLockReadGuard<'_, Keys>> {
        Some(self.0.as_ref()?.1.read_locked())
    }

    pub fn has_file(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the IDs of the keys in the file, in its order.
    pub fn ids(&self) -> Vec<String> {
        self.keys()
            .map(|keys| keys.in_file.clone())
            .unwrap_or_default()
    }

    /// Fails unless the key `id` is available.
    pub fn require(&self, id: &str) -> Result<(), KeyError> {
        if self.keys().is_some_and(|keys| keys.by_id.contains_key(id)) {
            return Ok(());
        }
        let reason = self
            .0
            .as_ref()
            .map_or("no key file is set".to_owned(), |file| {
                format!("{} has only {}", file.0.display(), self.ids().join(", "))
            });
        Err(KeyError(format!(
            "the secrets are encrypted with key {id}, but {reason}"
        )))
    }

    /// Replaces the plain text of `secret`, a field of the record at the key `record`.
    pub fn encrypt(
        &self,
        key_id: &str,
        record: &[u8],
        secret: &mut Secret,
    ) -> Result<(), KeyError> {
        self.require(key_id)?;
        let (keys, mut data) = (self.keys(), secret.get().to_vec());
        let key = keys.as_ref().and_then(|keys| keys.by_id.get(key_id));
        let associated = associated_data(key_id, record, secret.field);
        let nonce = key.and_then(|key| key.seal_in_place_append_tag(associated, &mut data).ok());
        let nonce = nonce.ok_or_else(|| KeyError("failed to encrypt a secret".to_owned()))?;
        let encoded = STANDARD.encode([&nonce.as_ref()[..], &data].concat());
        secret.set(format!("{CIPHERTEXT_PREFIX}{key_id}:{encoded}").as_bytes());
        Ok(())
    }

    /// Reverses [`Self::encrypt`]. Does nothing to plain text, or after an error.
    pub fn decrypt(&self, record: &[u8], secret: &mut Secret) -> Result<(), KeyError> {
        let Some((key_id, encoded)) = split_ciphertext(secret.get()) else {
            return Ok(());
        };
        self.require(key_id)?;
        let (keys, mut data) = (self.keys(), STANDARD.decode(encoded).unwrap_or_default());
        let opened = data
            .split_first_chunk_mut::<NONCE_LEN>()
            .and_then(|(nonce, data)| {
                let (key, nonce) = (
                    keys.as_ref()?.by_id.get(key_id)?,
                    Nonce::assume_unique_for_key(*nonce),
                );
                key.open_in_place(nonce, associated_data(key_id, record, secret.field), data)
                    .ok()
            });
        secret.set(
            opened
                .ok_or_else(|| KeyError("a stored secret fails its integrity check".to_owned()))?,
        );
        Ok(())
    }
}

#[cfg(test)]
impl Keyring {
    /// Returns a keyring with one key for each of `seeds`.
    pub fn of(seeds: &[u8]) -> Keyring {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = Vec::from_iter(seeds.iter().map(|seed| STANDARD.encode([*seed; 32])));
        std::fs::write(&file, lines.join("\n")).unwrap();
        Keyring::open(Some(file.path())).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::proto::state::v1::WebhookRecord;
    use crate::model::secret::HasSecrets;

    #[test]
    fn ciphertext_is_bound_to_its_key_record_and_field() {
        let (keyring, mut plain) = (Keyring::of(&[1, 2]), WebhookRecord::default());
        plain.secret = "pässword".to_owned();
        let encrypt = || {
            let mut record = plain.clone();
            keyring
                .encrypt(&keyring.ids()[1], b"Va", &mut record.secrets()[0])
                .unwrap();
            record
        };
        let decrypt = |keyring: &Keyring, key: &[u8], mut record: WebhookRecord| {
            let result = keyring.decrypt(key, &mut record.secrets()[0]);
            result.ok().map(|()| record)
        };
        assert_ne!(encrypt(), encrypt());
        assert_eq!(
            decrypt(&Keyring::of(&[2]), b"Va", encrypt()),
            Some(plain.clone())
        );
        assert_eq!(decrypt(&Keyring::of(&[1]), b"Va", encrypt()), None);
        assert_eq!(decrypt(&keyring, b"Vb", encrypt()), None);
        let mut moved = encrypt();
        moved.authorization = std::mem::take(&mut moved.secret);
        assert_eq!(decrypt(&keyring, b"Va", moved), None);
        let whole = encrypt();
        for len in whole.secret.rfind(':').unwrap() + 1..whole.secret.len() {
            let mut truncated = whole.clone();
            truncated.secret.truncate(len);
            assert_eq!(decrypt(&keyring, b"Va", truncated), None);
        }
    }

    #[test]
    fn reads_files_as_people_save_them_and_retains_removed_keys() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let [one, two] = [1, 2].map(|seed| STANDARD.encode([seed; 32]));
        std::fs::write(&file, format!("\u{feff}# new\r\n {one} \r\n\r\n{two}")).unwrap();
        let (keyring, ids) = (
            Keyring::open(Some(file.path())).unwrap(),
            Keyring::of(&[1, 2]).ids(),
        );
        assert_eq!(keyring.ids(), ids);
        let no_descriptor = |_: &Path| Err(rustix::io::Errno::MFILE.into());
        keyring.reload_with(no_descriptor).unwrap();
        assert_eq!(keyring.ids(), ids);
        for (text, reason) in [
            (b"\n".to_vec(), "no key"),
            (
                format!("{one}\n{}", "ab".repeat(32)).into_bytes(),
                "key 2 is not 32 bytes",
            ),
            (vec![0xff, b'a'], "not UTF-8"),
            (vec![0xff, 0xfe, b'#', 0], "no key"),
            (vec![b'#'; 9000], "larger"),
        ] {
            std::fs::write(&file, text).unwrap();
            let error = keyring.reload().unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains(&one), "{error}");
            assert!(keyring.ids().is_empty() && keyring.require(&ids[1]).is_ok());
        }
    }
}
