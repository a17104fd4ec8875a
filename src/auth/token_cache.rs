//! Caches verified access tokens, so that a signature is not checked on every request.
//!
//! On a hit, the caller still checks that the signing key exists and the account is valid.

use std::sync::Arc;

use crate::model::access::Principal;
use crate::util::cache::Cache;

const MAX_ENTRIES: usize = 2000;

#[derive(Clone)]
pub struct CachedToken {
    pub principal: Arc<Principal>,
    /// The ID of the signing key.
    pub kid: String,
    /// The expiry time, in seconds since the Unix epoch.
    pub expires_s: u64,
}

/// Verified tokens, keyed by the hash of the token.
#[derive(Default)]
pub struct TokenCache(Cache<Vec<u8>, CachedToken, MAX_ENTRIES>);

impl TokenCache {
    /// Returns the cached token unless it has expired.
    pub fn get(&self, hash: &[u8], now_s: u64) -> Option<CachedToken> {
        self.0.get(hash).filter(|cached| cached.expires_s > now_s)
    }

    pub fn put(&self, hash: Vec<u8>, token: CachedToken) {
        self.0.insert(hash, token);
    }
}
