//! Records the public keys of CI token issuers, so that a node that has just started can verify
//! tokens while their issuer is unreachable.

use std::collections::BTreeSet;

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};

impl Apply<'_> {
    /// Stores the keys of one issuer, and deletes those of issuers that no CI identity trusts.
    pub(crate) fn put_issuer_keys(&mut self, put: &pb::PutIssuerKeys) -> Decision {
        self.tx.put(keys::issuer_keys(&put.issuer), &put.jwks);
        let mut trusted = BTreeSet::new();
        for (_, value) in self.tx.scan(keys::ACCOUNTS)? {
            let account = value.decode()?;
            trusted.extend(account.ci.map(|trust| keys::issuer_keys(&trust.issuer)));
        }
        for (key, _) in self.tx.scan(keys::issuer_keys(""))? {
            if !trusted.contains(&key) {
                self.tx.delete(key);
            }
        }
        Ok(DONE)
    }
}
