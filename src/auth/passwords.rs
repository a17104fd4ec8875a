//! Hashes and verifies passwords, with bounded concurrency and a short-lived cache of successful
//! checks. New hashes use Argon2id. Imported bcrypt and PBKDF2 hashes are also accepted.
//!
//! A check for an unknown user takes as long as one against an Argon2id hash; imported hashes have
//! their own cost. Cache keys include the stored hash, so changing a password invalidates them.

use std::io;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use argon2::password_hash::phc::PasswordHash;
use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use aws_lc_rs::{hmac, pbkdf2};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use secrecy::{ExposeSecret, SecretString};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;

use crate::util::cache::Cache;
use crate::util::per_client::PerKey;
use crate::util::tasks::Tasks;

/// Each check uses 19 MiB and about 20 ms of CPU, with OWASP's recommended Argon2id parameters.
const MAX_CONCURRENT_CHECKS: usize = 2;
const CACHE_TTL: Duration = Duration::from_secs(60);
const MAX_CACHE_ENTRIES: usize = 1000;
/// Limits a PBKDF2 check to about a second.
const MAX_PBKDF2_ROUNDS: u32 = 2_000_000;

/// Checked for unknown users, so that they take as long as others. No password matches it.
const DUMMY_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Verifies passwords on the blocking thread pool and caches successful checks.
pub struct Passwords {
    tasks: Tasks,
    permits: Semaphore,
    /// The random per-process key from which cache keys are derived.
    key: hmac::Key,
    /// The time of each recent successful check, by cache key.
    cache: Cache<[u8; 32], Instant, MAX_CACHE_ENTRIES>,
    attempts: PerKey<[u8; 32], OnceCell<bool>>,
}

/// Hashes `password` with Argon2id and a random salt, and returns a PHC string.
pub fn hash(password: &SecretString) -> io::Result<String> {
    let hashed = Argon2::default().hash_password(password.expose_secret().as_bytes());
    hashed
        .map(|hash: PasswordHash| hash.to_string())
        .map_err(io::Error::other)
}

/// Returns whether `stored` is a bcrypt hash, as written by `htpasswd -B` and imported from other
/// registries. Hashes that would take more than about a second to check are rejected.
pub fn is_bcrypt(stored: &str) -> bool {
    let is_hash_char = |b: u8| b.is_ascii_alphanumeric() || b"./".contains(&b);
    let rest = ["$2a$", "$2b$", "$2y$"]
        .iter()
        .find_map(|kind| stored.strip_prefix(kind));
    rest.and_then(|rest| rest.split_once('$'))
        .is_some_and(|(cost, hash)| {
            let cost = cost.parse::<u32>();
            cost.is_ok_and(|cost| (4..=14).contains(&cost))
                && hash.len() == 53
                && hash.bytes().all(is_hash_char)
        })
}

/// Formats a PBKDF2 hash from Harbor as a PHC string. `version` is `sha1` or `sha256`.
pub fn pbkdf2_hash(version: &str, rounds: u32, salt: &[u8], hash: &[u8]) -> String {
    let (salt, hash) = (STANDARD_NO_PAD.encode(salt), STANDARD_NO_PAD.encode(hash));
    format!("$pbkdf2-{version}$i={rounds}${salt}${hash}")
}

struct Pbkdf2 {
    algorithm: pbkdf2::Algorithm,
    rounds: NonZeroU32,
    salt: Vec<u8>,
    hash: Vec<u8>,
}

impl Pbkdf2 {
    fn parse(stored: &str) -> Option<Pbkdf2> {
        let mut parts = stored.strip_prefix("$pbkdf2-")?.split('$');
        let algorithm = match parts.next()? {
            "sha1" => pbkdf2::PBKDF2_HMAC_SHA1,
            "sha256" => pbkdf2::PBKDF2_HMAC_SHA256,
            _ => return None,
        };
        let rounds: NonZeroU32 = parts.next()?.strip_prefix("i=")?.parse().ok()?;
        let salt = STANDARD_NO_PAD.decode(parts.next()?).ok()?;
        let hash = STANDARD_NO_PAD.decode(parts.next()?).ok()?;
        let is_within_limits = rounds.get() <= MAX_PBKDF2_ROUNDS && (16..=64).contains(&hash.len());
        (is_within_limits && parts.next().is_none()).then_some(Pbkdf2 {
            algorithm,
            rounds,
            salt,
            hash,
        })
    }

    fn verify(&self, password: &SecretString) -> bool {
        let password = password.expose_secret().as_bytes();
        pbkdf2::verify(
            self.algorithm,
            self.rounds,
            &self.salt,
            password,
            &self.hash,
        )
        .is_ok()
    }
}

/// Returns whether `stored` is a supported hash from another registry: bcrypt or PBKDF2.
pub fn is_imported_hash(stored: &str) -> bool {
    is_bcrypt(stored) || Pbkdf2::parse(stored).is_some()
}

/// Returns whether `password` matches the hash `stored`. Blocks, because hashing is slow by design.
pub(crate) fn verify(stored: &str, password: &SecretString) -> bool {
    if is_bcrypt(stored) {
        return bcrypt::verify(password.expose_secret(), stored).unwrap_or(false);
    }
    if let Some(stored) = Pbkdf2::parse(stored) {
        return stored.verify(password);
    }
    let parsed = PasswordHash::new(stored);
    let password = password.expose_secret().as_bytes();
    parsed.is_ok_and(|stored| Argon2::default().verify_password(password, &stored).is_ok())
}

impl Passwords {
    pub fn new(tasks: Tasks) -> Passwords {
        let random: [u8; 32] = rand::random();
        Passwords {
            tasks,
            permits: Semaphore::new(MAX_CONCURRENT_CHECKS),
            key: hmac::Key::new(hmac::HMAC_SHA256, &random),
            cache: Cache::default(),
            attempts: PerKey::new(),
        }
    }

    fn cache_key(&self, stored: &str, password: &SecretString) -> [u8; 32] {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(stored.as_bytes());
        context.update(&[0]);
        context.update(password.expose_secret().as_bytes());
        let mut cache_key = [0; 32];
        cache_key.copy_from_slice(context.sign().as_ref());
        cache_key
    }

    /// Returns the cell in which concurrent, identical logins share whether the password matches `stored`.
    /// The key includes the name, so that unknown users share no more than known ones.
    pub(super) fn attempt(
        &self,
        name: &str,
        stored: Option<&str>,
        password: &SecretString,
    ) -> Arc<OnceCell<bool>> {
        self.attempts.get_or(
            self.cache_key(&format!("{name:?}{stored:?}"), password),
            OnceCell::new,
        )
    }

    /// Returns whether `password` was recently verified against the hash `stored`.
    pub fn is_cached(&self, stored: &str, password: &SecretString) -> bool {
        let cache_key = self.cache_key(stored, password);
        self.cache
            .get(&cache_key)
            .is_some_and(|verified_at| verified_at.elapsed() < CACHE_TTL)
    }

    /// Returns whether `password` matches the hash `stored`. Pass `None` for an unknown user: the
    /// check then takes the usual time and returns `false`.
    pub async fn check(&self, stored: Option<&str>, password: &SecretString) -> io::Result<bool> {
        let _permit = self.permits.acquire().await.map_err(io::Error::other)?;
        let expected_hash = stored.unwrap_or(DUMMY_HASH).to_owned();
        let (hash, candidate) = (expected_hash.clone(), password.clone());
        let checked = self
            .tasks
            .spawn_blocking(move || verify(&hash, &candidate))
            .await;
        let is_correct = checked.map_err(io::Error::other)? && stored.is_some();
        if is_correct {
            let cache_key = self.cache_key(&expected_hash, password);
            self.cache.insert(cache_key, Instant::now());
        }
        Ok(is_correct)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cache_entry_ends_on_expiry_or_password_change() {
        let passwords = Passwords::new(Tasks::new());
        let (first, second) = ("one".to_owned().into(), "two".to_owned().into());
        let stored = hash(&first).unwrap();
        assert!(
            stored.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{stored}"
        );
        assert_ne!(hash(&first).unwrap(), stored, "salts must differ");
        assert!(!passwords.check(Some(&stored), &second).await.unwrap());
        assert!(!passwords.is_cached(&stored, &first));
        assert!(passwords.check(Some(&stored), &first).await.unwrap());
        assert!(passwords.is_cached(&stored, &first));
        assert!(!passwords.is_cached(&stored, &second));
        let changed = hash(&first).unwrap();
        assert!(
            !passwords.is_cached(&changed, &first),
            "the hash has changed"
        );
        tokio::time::advance(CACHE_TTL).await;
        assert!(!passwords.is_cached(&stored, &first));
    }

    #[test]
    fn verifies_imported_hashes() {
        // htpasswd -nbB -C 5 ann "a secret of hers"
        let stored = "$2y$05$abcdefghijklmnopqrstuu/W4Y5EQ82gPkJzZAmO6/WVhJJXfdi5q";
        assert!(is_bcrypt(stored));
        assert!(verify(stored, &"a secret of hers".to_owned().into()));
        assert!(!verify(stored, &"another".to_owned().into()));
        // hashlib.pbkdf2_hmac("sha256", b"Harbor12345", b"salt of hers", 4096, 16)
        let hash = hex::decode("63b4babdf2e45202a2fa36dd15aef5bc").unwrap();
        let stored = pbkdf2_hash("sha256", 4096, b"salt of hers", &hash);
        assert!(is_imported_hash(&stored));
        assert!(verify(&stored, &"Harbor12345".to_owned().into()));
        assert!(!verify(&stored, &"another".to_owned().into()));
        for bad in [
            "$apr1$x$y",
            "$2y$31$",
            "$2y$05$short",
            "$pbkdf2-sha256$i=0$c2FsdA$aGFzaA",
            "plain",
            "",
        ] {
            assert!(!is_imported_hash(bad), "{bad}");
        }
    }

    #[test]
    fn dummy_hash_costs_as_much_as_a_real_one() {
        let cost = |stored: &str| {
            let parsed = PasswordHash::new(stored).unwrap();
            let lengths = (parsed.salt.unwrap().len(), parsed.hash.unwrap().len());
            (parsed.algorithm, parsed.version, parsed.params, lengths)
        };
        let real = hash(&"one".to_owned().into()).unwrap();
        assert_eq!(cost(DUMMY_HASH), cost(&real));
    }

    #[tokio::test]
    async fn rejects_unknown_user_and_invalid_hash() {
        let passwords = Passwords::new(Tasks::new());
        for (stored, password) in [(None, ""), (Some("no hash"), "x")] {
            let password = password.to_owned().into();
            assert!(!passwords.check(stored, &password).await.unwrap());
        }
    }
}
