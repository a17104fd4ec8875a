//! The facts about a CI token that its login needs for every later request. They follow the
//! credential ID of the first CI identity, so the registry's own tokens carry them too.

use crate::model::access::name::AccountName;
use crate::model::access::principal::{CredentialId, Principal, Who};

/// What a CI token has proved, besides that it matches its first identity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CiLogin {
    /// The Kubernetes namespace of a service account token.
    pub namespace: Option<String>,
    /// The `sub` claim.
    pub subject: Option<String>,
    /// The other identities that the token matches, each with its credential ID.
    pub others: Vec<(AccountName, CredentialId)>,
    /// In a session, the Unix time at which the CI token expires.
    pub token_end_s: Option<u64>,
}

impl CiLogin {
    /// Returns `ID`, or `ID;NAMESPACE;NAME:ID…;!END;=SUBJECT` if there is more to record.
    pub fn attach_to(&self, first: CredentialId) -> CredentialId {
        if *self == CiLogin::default() {
            return first;
        }
        let mut text = format!("{};{}", first.0, self.namespace.as_deref().unwrap_or(""));
        for (name, credential) in &self.others {
            text += &format!(";{name}:{}", credential.0);
        }
        // Earlier releases skip a part without a colon.
        text.extend(self.token_end_s.map(|end_s| format!(";!{end_s}")));
        if let Some(subject) = &self.subject {
            text += &format!(";={}", hex::encode(subject));
        }
        CredentialId(text)
    }

    /// Reverses [`Self::attach_to`]. Any other credential ID has an empty login.
    pub fn detach(credential: &CredentialId) -> (CredentialId, CiLogin) {
        if !credential.0.contains(';') {
            return (credential.clone(), CiLogin::default());
        }
        let mut parts = credential.0.split(';');
        let first = CredentialId(parts.next().unwrap_or_default().to_owned());
        let namespace = parts.next().filter(|name| !name.is_empty());
        let others = parts.filter_map(|part| {
            let (name, credential) = part.split_once(':')?;
            Some((name.parse().ok()?, CredentialId(credential.to_owned())))
        });
        let subject = credential
            .0
            .rsplit_once(";=")
            .and_then(|(_, text)| hex::decode(text).ok());
        let login = CiLogin {
            subject: subject.and_then(|bytes| String::from_utf8(bytes).ok()),
            namespace: namespace.map(str::to_owned),
            others: others.collect(),
            token_end_s: credential
                .0
                .split(';')
                .find_map(|part| part.strip_prefix('!')?.parse().ok()),
        };
        (first, login)
    }
}

impl Principal {
    /// Returns what the caller's CI token has proved, which is nothing for any other login.
    pub(crate) fn ci_login(&self) -> CiLogin {
        match &self.who {
            Who::Account { credential, .. } => CiLogin::detach(credential).1,
            _ => CiLogin::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_leaves_a_plain_credential_unchanged() {
        let id = |text: &str| CredentialId(text.to_owned());
        assert_eq!(CiLogin::default().attach_to(id("01")), id("01"));
        let others = ["a", "b@c"].map(|name| (name.parse().unwrap(), id("02")));
        for namespace in [None, Some("shop".to_owned())] {
            for count in 0..=2 {
                let login = CiLogin {
                    subject: Some("a:b;=c".into()),
                    token_end_s: (count == 1).then_some(7),
                    namespace: namespace.clone(),
                    others: others[..count].to_vec(),
                };
                let attached = login.attach_to(id("01"));
                assert_eq!(CiLogin::detach(&attached), (id("01"), login));
            }
        }
    }
}
