//! Decrypts the secrets of records, and encrypts those of commands before they are proposed.

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::secret::{HasSecrets, Secret};
use crate::state::keyring::KeyError;
use crate::state::keys::{self, Table};
use crate::state::machine::secrets;
use crate::state::query::view::View;

impl View {
    /// Returns whether responses that an earlier release stored have yet to be cleaned.
    pub(crate) fn has_unredacted_text(&self) -> io::Result<bool> {
        self.has(keys::UNREDACTED)
    }

    /// Like [`Self::encryption`], but no node has erased enough until the responses are cleaned.
    pub(crate) fn encryption_progress(&self) -> io::Result<Option<pb::EncryptionRecord>> {
        let mut record = self.encryption()?;
        if let Some(record) = &mut record
            && self.has_unredacted_text()?
        {
            record.erase_up_to = u64::MAX;
        }
        Ok(record)
    }

    /// Returns the state of the encryption, or `None` if the secrets are stored in plain text.
    pub(crate) fn encryption(&self) -> io::Result<Option<pb::EncryptionRecord>> {
        self.get(keys::ENCRYPTION)
    }

    /// Fails with a [`KeyError`] if this view cannot decrypt the secrets.
    pub(crate) fn check_secrets_key(&self) -> io::Result<()> {
        let record = self.encryption()?;
        Ok(record.map_or(Ok(()), |record| self.keyring.require(&record.key_id))?)
    }

    /// Decrypts the record of the object `name` of `table`. A secret stays
    /// encrypted if its key is missing, so that the rest of the record is still usable.
    pub(in crate::state::query) fn decrypted<C, T: HasSecrets>(
        &self,
        table: Table<C>,
        name: &str,
        mut record: T,
    ) -> T {
        if self.keyring.has_file() {
            for mut secret in record.secrets() {
                let _ = self
                    .keyring
                    .decrypt(&table.key(name.as_bytes()), &mut secret);
            }
        }
        record
    }

    /// Encrypts the secrets in `body`, if the cluster has a key.
    pub(crate) fn encrypt_command(&self, body: &mut Body) -> io::Result<()> {
        let encryption = self.encryption()?;
        for (key, secrets) in secrets::of_command(body) {
            for mut secret in secrets {
                if secret.key_id().is_some() {
                    self.check_secrets_key()?;
                    return Err(io::Error::other(
                        "a secret is encrypted already; supply it again",
                    ));
                }
                if let Some(encryption) = &encryption {
                    match self.stored_ciphertext(&key, &secret)? {
                        Some(stored) => secret.set(&stored),
                        None => self
                            .keyring
                            .encrypt(&encryption.key_id, &key, &mut secret)?,
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the stored ciphertext of `secret`, unless its value has changed. A new ciphertext
    /// would count as a change, which cancels the run of a replication rule.
    fn stored_ciphertext(&self, key: &[u8], secret: &Secret) -> io::Result<Option<Vec<u8>>> {
        let mut found = None;
        secrets::visit_pair(
            key,
            &self.tree.get(key)?.unwrap_or_default(),
            &mut |mut stored| {
                let ciphertext = stored.key_id().map(|_| stored.get().to_vec());
                let _ = self.keyring.decrypt(key, &mut stored);
                if (stored.field, stored.get()) == (secret.field, secret.get()) {
                    found = ciphertext;
                }
            },
        )?;
        Ok(found)
    }

    /// Lists the credentials that a restore has discarded, and that have not been entered again.
    pub(crate) fn lost_credentials(&self) -> io::Result<Vec<String>> {
        let mut lost = Vec::new();
        self.dry_run(|apply| {
            apply.rewrite_secrets(|key, mut secret| {
                let _ = self.keyring.decrypt(key, &mut secret);
                lost.extend(secrets::is_lost(&secret).then(|| secrets::describe(key, &secret)));
            })
        })?;
        Ok(lost)
    }

    /// Returns the command that encrypts every stored secret with the key `key_id`.
    pub(crate) fn plan_encryption(&self, key_id: &str) -> io::Result<pb::EncryptSecrets> {
        let mut values: Vec<Result<String, KeyError>> = Vec::new();
        let fingerprint = self.dry_run(|apply| {
            apply.rewrite_secrets(|key, mut secret| {
                let decrypted = self.keyring.decrypt(key, &mut secret);
                let encrypted =
                    decrypted.and_then(|()| self.keyring.encrypt(key_id, key, &mut secret));
                values.push(encrypted.map(|()| String::from_utf8_lossy(secret.get()).into_owned()));
            })
        })?;
        Ok(pb::EncryptSecrets {
            key_id: key_id.to_owned(),
            fingerprint: fingerprint.into(),
            values: values.into_iter().collect::<Result<_, _>>()?,
            erased_up_to: 0,
        })
    }
}
