//! The keys and keyless signers whose signatures count for a repository.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::model::policy::effective::Effective;
use crate::model::policy::prefix::Prefix;
use crate::model::policy::signers::Signers;
use crate::model::proto::state::v1 as pb;
use crate::model::timestamp;
use crate::model::wire::same_fields;

/// The certificates that a keyless signer accepts. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SignerRules {
    pub prefix: String,
    pub issuer: String,
    /// A glob for the certificate's subject.
    pub identity: String,
    /// A glob for the repository that was built. Empty if the certificate needs none.
    pub source_repository: String,
    /// Whether a provenance attestation counts as a signature.
    pub provenance: bool,
    /// The digest of [`KeylessSigner::roots`].
    pub roots_digest: String,
}

same_fields!(SignerRules, pb::SignerRules: prefix, issuer, identity, source_repository, provenance, roots_digest);

impl SignerRules {
    /// Returns the field and the fault of patterns that only a signer of an earlier release may keep.
    pub(crate) fn weak_pattern(&self) -> Option<(&'static str, &'static str)> {
        let fields = [
            ("source_repository", &self.source_repository),
            ("identity", &self.identity),
        ];
        let (field, pattern) = fields[usize::from(self.source_repository.is_empty())];
        // The scheme, an empty part, the host and the owner.
        if pattern.contains('/')
            && pattern
                .split('/')
                .take(4)
                .any(|part| part.contains(['*', '?']))
        {
            return Some((
                field,
                "the host and the owner must have no wildcard, or other owners could sign",
            ));
        }
        let is_regex = |text: &str| {
            text.starts_with(".*")
                || text.contains("@.*")
                || text.contains(".+")
                || text.split('/').nth(4) == Some(".*")
        };
        let (field, _) = fields.into_iter().find(|(_, text)| is_regex(text))?;
        Some((
            field,
            "regular expressions are not supported; write `*` instead of `.*`",
        ))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeylessSigner {
    pub name: String,
    pub rules: SignerRules,
    /// Sigstore trusted roots, as one line of JSON each.
    pub roots: Bytes,
}

impl KeylessSigner {
    /// Returns the start of the newest certificate authority in the roots, and its end if it has one, in Unix milliseconds.
    pub fn newest_authority(&self) -> Option<(u64, Option<u64>)> {
        let periods = self.authority_periods().into_iter();
        periods.filter_map(|(start, end)| Some((start?, end))).max()
    }

    /// Returns whether every certificate authority in the roots has ended, so that no new signature is valid.
    pub(crate) fn has_only_ended_authorities(&self, now_ms: u64) -> bool {
        let periods = self.authority_periods();
        periods
            .iter()
            .all(|(_, end)| end.is_some_and(|end| end <= now_ms))
    }

    /// Returns the start and the end of each certificate authority, in Unix milliseconds.
    fn authority_periods(&self) -> Vec<(Option<u64>, Option<u64>)> {
        let time_ms = |text: &Value| Some(timestamp::parse(text.as_str()?)? / 1000 * 1000);
        let roots = serde_json::Deserializer::from_slice(&self.roots).into_iter::<Value>();
        let mut periods = Vec::new();
        for root in roots.map_while(Result::ok) {
            for authority in root["certificateAuthorities"]
                .as_array()
                .into_iter()
                .flatten()
            {
                let period = &authority["validFor"];
                periods.push((time_ms(&period["start"]), time_ms(&period["end"])));
            }
        }
        periods
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Trust {
    pub keys: Signers,
    pub keyless: Vec<KeylessSigner>,
}

impl From<Signers> for Trust {
    fn from(keys: Signers) -> Trust {
        Trust {
            keys,
            keyless: Vec::new(),
        }
    }
}

impl Trust {
    /// Selects the `signers` that apply to `prefix`, which has `policy`. `signed-by` overrides the
    /// signers of shorter prefixes, as it does their keys.
    pub fn resolve(prefix: &Prefix, policy: &Effective, signers: &[KeylessSigner]) -> Trust {
        let mut trust = Trust::from(policy.signers.value.clone());
        for ancestor in prefix.ancestors() {
            trust.keyless.extend(
                signers
                    .iter()
                    .filter(|it| it.rules.prefix == ancestor)
                    .cloned(),
            );
            if policy.signers.from.as_deref() == Some(ancestor) {
                break;
            }
        }
        trust
    }

    pub fn is_empty(&self) -> bool {
        self.keys == Signers::Anyone && self.keyless.is_empty()
    }

    /// Returns each key and each signer on its own, with its label.
    pub fn each(&self) -> Vec<(String, Trust)> {
        let keys = self
            .keys
            .each()
            .into_iter()
            .map(|key| (key.to_string(), key.into()));
        let keyless = self.keyless.iter().map(|signer| {
            (
                format!("keyless:{}", signer.name),
                Trust {
                    keys: Signers::Anyone,
                    keyless: vec![signer.clone()],
                },
            )
        });
        keys.chain(keyless).collect()
    }

    /// Returns a hash of everything that a verification depends on.
    pub fn fingerprint(&self) -> [u8; 32] {
        let mut hash = Sha256::new_with_prefix(self.keys.to_string());
        for signer in &self.keyless {
            hash.update(format!("{:?}", (&signer.name, &signer.rules)));
        }
        hash.finalize().into()
    }
}
