//! Opens a node's secrets key, and generates one for a single node that has none.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::net::certs::write_private;
use crate::node::config::Config;
use crate::node::error::NodeError;
use crate::state::keyring::Keyring;

/// A node's keys before it is known whether its cluster needs one. The default has none.
#[derive(Default)]
pub(super) struct SecretsKey {
    keyring: Keyring,
    /// Where to generate a key. `None` if the node has one, has opted out, or must share one.
    generate_at: Option<PathBuf>,
}

impl SecretsKey {
    pub fn open(config: &Config) -> Result<SecretsKey, NodeError> {
        let file = config.key_file();
        let may_generate =
            file.is_none() && !config.allow_unencrypted && config.listed_nodes.len() <= 1;
        Ok(SecretsKey {
            keyring: Keyring::open(file.as_deref())?,
            generate_at: may_generate.then(|| config.default_key_file()),
        })
    }

    /// Returns whether the node has a key file, or may generate one.
    pub fn is_expected(&self) -> bool {
        self.keyring.has_file() || self.generate_at.is_some()
    }

    /// Returns the keys, after generating one if it `is_needed` and may be generated.
    pub fn into_keyring(self, is_needed: bool) -> Result<Keyring, NodeError> {
        match self.generate_at {
            Some(path) if is_needed => generate(&path),
            _ => Ok(self.keyring),
        }
    }
}

fn generate(path: &Path) -> Result<Keyring, NodeError> {
    let key = STANDARD.encode(rand::random::<[u8; 32]>());
    write_private(path, format!("{key}\n").as_bytes()).map_err(NodeError::SaveKey)?;
    tracing::warn!(
        file = %path.display(),
        "generated the key that encrypts the stored secrets; restoring a backup needs it, so save a \
         copy apart from this machine and from the backups"
    );
    Ok(Keyring::open(Some(path))?)
}
