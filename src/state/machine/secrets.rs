//! Locates the secrets in commands and records, and applies `EncryptSecrets`. The proposer encrypts,
//! so the state machine needs no key.
//!
//! Invariant: while the state has an `EncryptionRecord`, every stored secret is encrypted with the
//! key that it names.

use std::io;

use prost::Message;
use sha2::{Digest, Sha256};

use crate::db::decode::decode;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::secret::{HasSecrets, Secret, split_ciphertext};
use crate::state::keys::{self, Proto, Table};
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;

/// Stands for the CA in the list of discarded secrets.
pub(crate) const LOST_CA: &str = "CA";
/// Replaces a credential that was lost with its key. An empty one would disable authentication.
const LOST_CREDENTIAL: &str = "lost-with-the-secrets-key";
/// Replaces the URL of a webhook in the same way. The name cannot resolve (RFC 6761).
const LOST_URL: &str = "https://lost-with-the-secrets-key.invalid/";

type Visitor<'a> = &'a mut dyn FnMut(Secret);
/// Passes the secrets of an encoded record to a visitor, and encodes the record again.
type Rewrite = fn(&[u8], Visitor) -> io::Result<Vec<u8>>;

/// The key prefix and the command of a table with secrets, and the function for its records.
type Kind = (&'static [u8], &'static str, Rewrite);

/// The tables with secrets. `EncryptSecrets` lists its values in this order, so it must not change.
const KINDS: [Kind; 7] = [
    kind(keys::CA, "certs"),
    kind(keys::SIGNING_KEYS, "signing-key"),
    kind(keys::UPSTREAMS, "upstream"),
    kind(keys::REPLICATION_RULES, "replication"),
    kind(keys::PROVIDERS, "provider"),
    kind(keys::WEBHOOKS, "webhook"),
    kind(keys::SCANNERS, "scanner"),
];

const fn kind<T: Message + Default + HasSecrets>(
    table: Table<Proto<T>>,
    command: &'static str,
) -> Kind {
    (table.prefix(), command, rewrite::<T>)
}

fn rewrite<T: Message + Default + HasSecrets>(value: &[u8], visit: Visitor) -> io::Result<Vec<u8>> {
    let mut record: T = decode("state record", value)?;
    record.secrets().into_iter().for_each(visit);
    Ok(record.encode_to_vec())
}

/// Calls `visit` for each secret in a pair of the state.
pub(crate) fn visit_pair(key: &[u8], value: &[u8], visit: Visitor) -> io::Result<()> {
    let kind = KINDS.iter().find(|(prefix, ..)| key.starts_with(prefix));
    kind.map_or(Ok(()), |(.., rewrite)| rewrite(value, visit).map(drop))
}

/// Follows the status in a stored response.
const BODY_SEPARATOR: &str = ": ";

/// Returns whether a pair of the state has a secret in plain text, or a response that may quote one.
pub(crate) fn has_plain_text(key: &[u8], value: &[u8]) -> bool {
    let response = if keys::WEBHOOKS.owns(key) {
        keys::WEBHOOKS
            .decode(value)
            .ok()
            .and_then(|it| Some(it.trouble?.answer))
    } else if keys::REJECTED_EVENTS.owns(key) {
        keys::REJECTED_EVENTS
            .decode(value)
            .ok()
            .map(|it| it.response)
    } else {
        None
    };
    let mut is_found = response.is_some_and(|text| text.contains(BODY_SEPARATOR));
    let visited = visit_pair(key, value, &mut |secret| {
        is_found |= secret.key_id().is_none()
    });
    is_found || visited.is_err()
}

/// Names a secret of the record at `key` for an operator, as `COMMAND NAME: FIELD`.
pub(crate) fn describe(key: &[u8], secret: &Secret) -> String {
    let kind = KINDS.iter().find(|(prefix, ..)| key.starts_with(prefix));
    let (command, name) = (
        kind.map_or("", |kind| kind.1),
        String::from_utf8_lossy(&key[1..]),
    );
    match (command, secret.field) {
        ("scanner", "secret") => {
            format!("scanner {name}: repeat `scanner add` to renew its account")
        }
        (_, field) => format!("{command} {name}: {field}"),
    }
}

/// Returns whether `secret` has the value that replaces a discarded one.
pub(crate) fn is_lost(secret: &Secret) -> bool {
    [LOST_CREDENTIAL, LOST_URL]
        .map(str::as_bytes)
        .contains(&secret.get())
}

/// Returns whether [`of_command`] can find a secret in `body`.
pub(crate) fn may_have_secrets(body: &Body) -> bool {
    matches!(
        body,
        Body::PutCa(_)
            | Body::PutSigningKey(_)
            | Body::PutUpstream(_)
            | Body::PutReplicationRule(_)
            | Body::PutProvider(_)
            | Body::PutWebhook(_)
            | Body::PutScanner(_)
            | Body::ApplyConfiguration(_)
    )
}

/// Returns the key of each record that `body` stores, with the secrets that it gets.
pub(crate) fn of_command(body: &mut Body) -> Vec<(Vec<u8>, Vec<Secret<'_>>)> {
    // A command and its step have the same name and message.
    macro_rules! of_object {
        ($kind:ident, $value:expr) => {
            match $value {
                $kind::PutUpstream(put) => {
                    Some((keys::upstream(&put.name).into(), put.upstream.secrets()))
                }
                $kind::PutProvider(put) => {
                    Some((keys::provider(&put.name).into(), put.provider.secrets()))
                }
                $kind::PutWebhook(put) => {
                    Some((keys::webhook(&put.name).into(), put.webhook.secrets()))
                }
                $kind::PutScanner(put) => {
                    Some((keys::scanner(&put.name).into(), put.scanner.secrets()))
                }
                $kind::PutReplicationRule(put) => Some((
                    keys::replication_rule(&put.name).into(),
                    put.settings.secrets(),
                )),
                _ => None,
            }
        };
    }
    match body {
        Body::PutCa(put) => vec![(keys::CA.into(), put.secrets())],
        Body::PutSigningKey(put) => {
            vec![(keys::signing_key(&put.kid).into(), put.record.secrets())]
        }
        Body::ApplyConfiguration(apply) => {
            let steps = apply.steps.iter_mut().flat_map(|step| &mut step.body);
            steps.filter_map(|step| of_object!(Step, step)).collect()
        }
        body => Vec::from_iter(of_object!(Body, body)),
    }
}

impl Apply<'_> {
    /// Calls `visit` with each stored secret and the key of its record, and stores the changes.
    /// Returns a fingerprint of the secrets as they were.
    pub(crate) fn rewrite_secrets(
        &mut self,
        mut visit: impl FnMut(&[u8], Secret),
    ) -> io::Result<Vec<u8>> {
        let mut fingerprint = Sha256::new();
        for (prefix, _, rewrite) in KINDS {
            for (key, value) in self.tx.scan(keys::untyped(prefix))? {
                let value = rewrite(&value.into_value()?, &mut |secret| {
                    for part in [&key[..], secret.field.as_bytes(), secret.get()] {
                        fingerprint.update(Sha256::digest(part));
                    }
                    visit(&key, secret);
                })?;
                self.tx.put(key, &value.into());
            }
        }
        Ok(fingerprint.finalize().to_vec())
    }

    fn encryption(&self) -> io::Result<Option<pb::EncryptionRecord>> {
        self.tx.get(keys::ENCRYPTION)
    }

    /// Returns whether `body` has a secret that the current key has not encrypted. The entry must
    /// then be erased from the logs as well.
    pub(super) fn refuse_unencrypted(&mut self, body: &Body) -> io::Result<bool> {
        let record = may_have_secrets(body).then(|| self.encryption());
        let Some(mut record) = record.transpose()?.flatten() else {
            return Ok(false);
        };
        let mut body = body.clone();
        let mut secrets = of_command(&mut body)
            .into_iter()
            .flat_map(|(_, secrets)| secrets);
        let is_refused = secrets.any(|secret| secret.key_id() != Some(&record.key_id));
        if is_refused {
            record.erase_up_to = self.index;
            self.tx.put(keys::ENCRYPTION, &record);
        }
        Ok(is_refused)
    }

    pub(super) fn encrypt_secrets(&mut self, command: &pb::EncryptSecrets) -> Decision {
        let mut record = self.encryption()?.unwrap_or_default();
        if command.erased_up_to > 0 {
            if command.erased_up_to == record.erase_up_to {
                (record.erase_up_to, record.previous_keys) = (0, Vec::new());
                self.tx.put(keys::ENCRYPTION, &record);
            }
            return Ok(DONE);
        }
        self.atomically(|apply| {
            let (mut values, mut is_valid) = (command.values.iter(), !command.key_id.is_empty());
            let fingerprint = apply.rewrite_secrets(|_, mut secret| {
                let value = values.next().map_or(&[][..], String::as_bytes);
                is_valid &= split_ciphertext(value).is_some_and(|(id, _)| id == command.key_id);
                secret.set(value);
            })?;
            if !is_valid || fingerprint != command.fingerprint {
                return Err(refusal::secrets_changed().into());
            }
            if apply.tx.has(keys::UNREDACTED)? {
                apply.drop_response_bodies()?;
            }
            let previous = std::mem::replace(&mut record.key_id, command.key_id.clone());
            record.previous_keys.push(previous);
            record
                .previous_keys
                .retain(|id| !id.is_empty() && *id != command.key_id);
            // A cluster that is encrypted before it is created has nothing to erase.
            if apply.tx.has(keys::CLUSTER)? {
                record.erase_up_to = apply.index;
            }
            apply.tx.put(keys::ENCRYPTION, &record);
            Ok(DONE)
        })
    }

    /// Keeps only the status of each stored response of a webhook's receiver.
    fn drop_response_bodies(&mut self) -> io::Result<()> {
        let shorten =
            |text: &mut String| text.truncate(text.find(BODY_SEPARATOR).unwrap_or(text.len()));
        for (key, value) in self.tx.scan(keys::WEBHOOKS)? {
            let mut record = value.decode()?;
            if let Some(trouble) = &mut record.trouble {
                shorten(&mut trouble.answer);
            }
            self.tx.put(key, &record);
        }
        for (key, value) in self.tx.scan(keys::REJECTED_EVENTS)? {
            let mut record = value.decode()?;
            shorten(&mut record.response);
            self.tx.put(key, &record);
        }
        self.tx.delete(keys::UNREDACTED);
        Ok(())
    }

    /// Removes every secret and the encryption from the state of a stopped node. Returns the
    /// credentials that an operator must enter again, and [`LOST_CA`].
    pub(crate) fn discard_secrets(&mut self) -> io::Result<Vec<String>> {
        let mut lost = Vec::from_iter(self.tx.has(keys::CA)?.then(|| LOST_CA.to_owned()));
        self.tx.delete(keys::CA);
        self.tx.delete(keys::ENCRYPTION);
        for (key, _) in self.tx.scan(keys::SIGNING_KEYS)? {
            self.tx.delete(key);
        }
        self.rewrite_secrets(|key, mut secret| {
            lost.push(describe(key, &secret));
            secret.set(
                if secret.field == "url" {
                    LOST_URL
                } else {
                    LOST_CREDENTIAL
                }
                .as_bytes(),
            );
        })?;
        // Failed logins could lock the accounts at the other registries.
        for (key, value) in self.tx.scan(keys::REPLICATION_RULES)? {
            let mut rule = value.decode()?;
            if let Some(settings) = rule
                .settings
                .as_mut()
                .filter(|settings| !settings.password.is_empty())
            {
                (settings.paused, rule.run, rule.requested_at_ms) = (true, None, 0);
                self.tx.put(key, &rule);
            }
        }
        for (key, value) in self.tx.scan(keys::UPSTREAMS)? {
            let mut upstream = value.decode()?;
            // Without a user, ECR would switch to the identity of the node.
            if upstream.ecr.is_none() {
                (upstream.user, upstream.password) = Default::default();
                self.tx.put(key, &upstream);
            }
        }
        Ok(lost)
    }
}
