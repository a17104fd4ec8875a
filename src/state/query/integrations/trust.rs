//! Finds the prefixes whose pulls depend on a signature, and what they trust.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::db::decode::invalid;
use crate::model::policy::{Prefix, Signers, Trust, Unsigned};
use crate::state::query::view::View;

impl View {
    /// Returns the trust of each prefix with `unsigned=refuse` at which that policy or the trust changes.
    fn trust_where_unsigned_is_refused(&self) -> io::Result<Vec<(String, Trust)>> {
        let policies = self.policies()?;
        let refusal = Some(Unsigned::Refuse);
        if policies.iter().all(|(_, set)| set.unsigned != refusal) {
            return Ok(Vec::new());
        }
        let signers = self.signers()?;
        let mut names = BTreeSet::from_iter(signers.iter().map(|it| it.rules.prefix.clone()));
        for (name, set) in policies {
            if set.unsigned.is_some() || set.signers.is_some() {
                names.insert(name);
            }
        }
        let mut found = Vec::new();
        for name in names {
            let prefix: Prefix = name.parse().map_err(invalid)?;
            let policy = self.policy(&prefix)?;
            if policy.unsigned.value == Unsigned::Refuse {
                found.push((name, Trust::resolve(&prefix, &policy, &signers)));
            }
        }
        Ok(found)
    }

    /// Returns the prefixes that have `unsigned=refuse`, but neither a key nor a signer.
    pub(crate) fn prefixes_without_trust(&self) -> io::Result<Vec<String>> {
        let all = self.trust_where_unsigned_is_refused()?.into_iter();
        let empty = all.filter(|(_, trust)| trust.is_empty());
        Ok(empty.map(|(prefix, _)| prefix).collect())
    }

    /// Returns whether every repository refuses its pulls for a lack of trust.
    pub(crate) fn trusts_nothing(&self) -> io::Result<bool> {
        let is_any_exempt = self
            .policies()?
            .iter()
            .any(|(_, set)| set.unsigned.is_some_and(|rule| rule != Unsigned::Refuse));
        let refusing = self.trust_where_unsigned_is_refused()?;
        Ok(!is_any_exempt
            && self.lacks_trust(&Prefix::All)?
            && refusing.iter().all(|(_, trust)| trust.is_empty()))
    }

    /// Returns the prefixes that refuse every pull for a lack of trust, and did not in `before`.
    pub(crate) fn prefixes_closed_since(&self, before: &View) -> io::Result<Vec<String>> {
        if !self.has_safe_defaults()? {
            return Ok(Vec::new());
        }
        // A prefix that has lost its last setting is only known to `before`.
        let earlier = before.trust_where_unsigned_is_refused()?.into_iter();
        let mut names = BTreeSet::from_iter(earlier.map(|(prefix, _)| prefix));
        names.extend(self.prefixes_without_trust()?);
        // So is one that has lost the `unsigned=allow` that exempted it.
        let exempt = before.policies()?.into_iter();
        let exempt = exempt.filter(|(_, set)| set.unsigned.is_some());
        names.extend(exempt.map(|(prefix, _)| prefix));
        let mut closed = Vec::new();
        for name in names {
            let prefix: Prefix = name.parse().map_err(invalid)?;
            if self.lacks_trust(&prefix)? && !before.lacks_trust(&prefix)? {
                closed.push(name);
            }
        }
        Ok(closed)
    }

    fn lacks_trust(&self, prefix: &Prefix) -> io::Result<bool> {
        Ok(self.policy(prefix)?.unsigned.value == Unsigned::Refuse
            && self.trust(prefix)?.is_empty())
    }

    /// Returns the prefixes that would refuse every pull without a signer, by the signer's name.
    pub(crate) fn prefixes_by_sole_signer(&self) -> io::Result<BTreeMap<String, Vec<String>>> {
        let mut found = BTreeMap::<String, Vec<String>>::new();
        if self.has_safe_defaults()? {
            for (prefix, trust) in self.trust_where_unsigned_is_refused()? {
                if let (Signers::Anyone, [signer]) = (&trust.keys, trust.keyless.as_slice()) {
                    found.entry(signer.name.clone()).or_default().push(prefix);
                }
            }
        }
        Ok(found)
    }
}
