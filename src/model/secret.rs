//! [`Secret`], the type through which every reversible secret in the replicated state is encrypted
//! and decrypted, and the list of the fields that are secrets.
//!
//! A ciphertext replaces the plain text in the same field, as `\0aes256gcm:KEY_ID:BASE64`.

use bytes::Bytes;

use crate::model::proto::state::v1 as pb;

/// Begins every ciphertext. No password, URL or key begins with a zero byte.
pub const CIPHERTEXT_PREFIX: &str = "\0aes256gcm:";

/// Returns the key ID and the encoded data of `value`, or `None` if it is plain text.
pub fn split_ciphertext(value: &[u8]) -> Option<(&str, &str)> {
    let rest = value.strip_prefix(CIPHERTEXT_PREFIX.as_bytes())?;
    str::from_utf8(rest).ok()?.split_once(':')
}

pub fn is_encrypted(value: &str) -> bool {
    split_ciphertext(value.as_bytes()).is_some()
}

/// A field of a record that holds a secret, as plain text or ciphertext.
pub struct Secret<'a> {
    /// The field's name. It is authenticated with the ciphertext, so it must never change.
    pub field: &'static str,
    slot: Slot<'a>,
}

enum Slot<'a> {
    Text(&'a mut String),
    Binary(&'a mut Bytes),
}

impl Secret<'_> {
    pub fn get(&self) -> &[u8] {
        match &self.slot {
            Slot::Text(text) => text.as_bytes(),
            Slot::Binary(bytes) => bytes,
        }
    }

    pub fn set(&mut self, value: &[u8]) {
        match &mut self.slot {
            Slot::Text(text) => **text = String::from_utf8_lossy(value).into_owned(),
            Slot::Binary(bytes) => **bytes = Bytes::copy_from_slice(value),
        }
    }

    /// Returns the ID of the key that encrypted the value, or `None` if it is plain text.
    pub fn key_id(&self) -> Option<&str> {
        Some(split_ciphertext(self.get())?.0)
    }
}

/// A record or command with secrets.
pub trait HasSecrets {
    /// Returns the secrets that are set, in a fixed order.
    fn secrets(&mut self) -> Vec<Secret<'_>>;
}

fn texts<'a>(fields: impl IntoIterator<Item = (&'static str, &'a mut String)>) -> Vec<Secret<'a>> {
    let fields = fields.into_iter().filter(|(_, text)| !text.is_empty());
    let secret = |(field, text)| Secret {
        field,
        slot: Slot::Text(text),
    };
    fields.map(secret).collect()
}

/// Implements [`HasSecrets`] for messages whose secrets are text fields of their own.
macro_rules! has_secrets {
    ($($message:ident: $($field:ident),+;)*) => {$(
        impl HasSecrets for pb::$message {
            fn secrets(&mut self) -> Vec<Secret<'_>> {
                texts([$((stringify!($field), &mut self.$field)),+])
            }
        }
    )*};
}

has_secrets! {
    CaRecord: key;
    PutCa: key;
    UpstreamRecord: password;
    ReplicationSettings: password;
    // The URLs of chat services contain a token.
    WebhookRecord: url, secret, authorization;
    ScannerRecord: authorization, secret;
}

impl HasSecrets for pb::ProviderRecord {
    fn secrets(&mut self) -> Vec<Secret<'_>> {
        let ldap = self
            .ldap
            .as_mut()
            .map(|ldap| ("bind_password", &mut ldap.bind_password));
        let clients = [
            ("client_secret", &mut self.client_secret),
            ("cli_client_secret", &mut self.cli_client_secret),
        ];
        texts(clients.into_iter().chain(ldap))
    }
}

impl HasSecrets for pb::SigningKeyRecord {
    fn secrets(&mut self) -> Vec<Secret<'_>> {
        let slot = Slot::Binary(&mut self.pkcs8);
        vec![Secret {
            field: "pkcs8",
            slot,
        }]
    }
}

impl HasSecrets for pb::ReplicationRuleRecord {
    fn secrets(&mut self) -> Vec<Secret<'_>> {
        self.settings.secrets()
    }
}

impl<T: HasSecrets> HasSecrets for Option<T> {
    fn secrets(&mut self) -> Vec<Secret<'_>> {
        self.as_mut().map(T::secrets).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    /// A new field with such a name fails this test until it is classified.
    #[test]
    fn every_field_that_may_be_a_secret_is_classified() {
        let secrets = "CaRecord.key PutCa.key UpstreamRecord.password ReplicationSettings.password \
            WebhookRecord.url WebhookRecord.secret WebhookRecord.authorization \
            ScannerRecord.authorization ScannerRecord.secret ProviderRecord.client_secret \
            ProviderRecord.cli_client_secret LdapRecord.bind_password SigningKeyRecord.pkcs8";
        let hashes = "UpdateAccount.password SetPassword.password SignIn.password \
            AccountRecord.password Identity.password";
        let public = "EncryptSecrets.key_id EncryptionRecord.key_id EncryptionRecord.previous_keys \
            UnsetPolicy.keys StoredWrite.key ProviderRecord.groups_url LdapRecord.urls ScannerRecord.url";
        let mut expected = Vec::from_iter(
            [secrets, hashes, public]
                .into_iter()
                .flat_map(str::split_whitespace),
        );

        let words = [
            "secret",
            "password",
            "key",
            "token",
            "auth",
            "credential",
            "pkcs",
            "private",
            "url",
        ];
        let schema = include_str!("../../proto/state.proto").lines();
        let schema = schema.flat_map(|line| line.split("//").next().unwrap().split_whitespace());
        let (mut message, mut found) = ("", Vec::new());
        for pair in Vec::from_iter(schema).windows(2) {
            let is_suspect =
                words.iter().any(|word| pair[1].contains(word)) && !pair[1].ends_with("_hash");
            match pair[0] {
                "message" => message = pair[1],
                "string" | "bytes" if is_suspect => found.push(format!("{message}.{}", pair[1])),
                _ => {}
            }
        }
        found.sort();
        expected.sort_unstable();
        assert_eq!(
            found, expected,
            "list a secret in `HasSecrets`, and then here"
        );
    }
}
