//! Reads what the replicated state records about CI identities and their token issuers.

use std::io;

use bytes::Bytes;

use crate::state::keys;
use crate::state::query::view::View;

impl View {
    /// Returns the JSON Web Key Set that a node last fetched from `issuer`.
    pub(crate) fn issuer_keys(&self, issuer: &str) -> io::Result<Option<Bytes>> {
        self.tree.get(&keys::issuer_keys(issuer))
    }
}
