//! Caches verified access tokens, so that a signature is not checked on every request.
//!
//! On a hit, the caller still checks that the signing key exists and the account is valid.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::model::access::Principal;
use crate::util::expiring::make_room;
use crate::util::locks::Locked;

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
pub struct TokenCache(Mutex<HashMap<Vec<u8>, CachedToken>>);

impl TokenCache {
    /// Returns the cached token unless it has expired.
    pub fn get(&self, hash: &[u8], now_s: u64) -> Option<CachedToken> {
        let cached = self.0.locked();
        cached
            .get(hash)
            .filter(|cached| cached.expires_s > now_s)
            .cloned()
    }

    /// Caches a token, unless the cache is full of unexpired tokens.
    pub fn put(&self, hash: Vec<u8>, token: CachedToken, now_s: u64) {
        let mut cached = self.0.locked();
        if make_room(&mut cached, MAX_ENTRIES, |cached| cached.expires_s > now_s) {
            cached.insert(hash, token);
        }
    }
}
