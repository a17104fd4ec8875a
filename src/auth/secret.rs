//! Generates and hashes the random secrets of robot accounts and access keys.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use secrecy::SecretString;

use crate::model::oci::{Algorithm, Digest};
use crate::util::input_file;

/// The prefix of every random secret, which lets secret scanners recognize them.
pub const SECRET_PREFIX: &str = "rst_";
/// A secret is stored as a fast hash, so it must be too long to guess.
const MIN_SECRET_CHARS: usize = 32;
const MAX_SECRET_CHARS: usize = 256;

/// Returns the hash of the secret that an operator has stored in `file`.
pub(crate) fn read_supplied_secret(file: &std::path::Path) -> Result<Vec<u8>, String> {
    let text = input_file::read_to_string(file).map_err(|error| error.to_string())?;
    let secret = text.trim();
    check_supplied_secret(secret).map(|()| secret_hash(secret))
}

/// Checks the form of a secret that an operator has generated.
pub(crate) fn check_supplied_secret(secret: &str) -> Result<(), String> {
    let random = secret.strip_prefix(SECRET_PREFIX).unwrap_or_default();
    if (MIN_SECRET_CHARS..=MAX_SECRET_CHARS).contains(&random.len())
        && random.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Ok(());
    }
    Err(format!(
        "the secret must be {SECRET_PREFIX} followed by {MIN_SECRET_CHARS} to {MAX_SECRET_CHARS} \
         random characters; generate one with `echo \"{SECRET_PREFIX}$(openssl rand -hex 32)\"`"
    ))
}

/// Returns the SHA-256 hash that is stored in place of `secret`.
pub fn secret_hash(secret: &str) -> Vec<u8> {
    Digest::of(Algorithm::Sha256, secret.as_bytes())
        .bytes()
        .to_vec()
}

/// Generates a secret with 256 random bits.
pub fn new_secret() -> SecretString {
    let random: [u8; 32] = rand::random();
    let text = URL_SAFE_NO_PAD.encode(random);
    format!("{SECRET_PREFIX}{text}").into()
}
