//! Creates the token signing key and the initial admin account of a new cluster. Only the leader
//! creates them, and only if they are missing.
//!
//! A generated password is synced to an owner-only file before the account is created. A cluster
//! that already has an account never gets another admin this way, so the admin API holds
//! account changes until the first account exists.

use std::io;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use secrecy::{ExposeSecret, SecretString};

use crate::auth::passwords;
use crate::auth::signing_key::new_signing_key;
use crate::auth::state::Login;
use crate::consensus::WriteError;
use crate::model::access::{Pattern, Rights};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::util::budget::Budget;
use crate::util::clock::wall_ms;
use crate::util::disk_io::may_block;
use crate::util::{durability, input_file};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The environment variable that sets the initial admin password.
pub const PASSWORD_VARIABLE: &str = "ROADSTEAD_ADMIN_PASSWORD";
/// The file in the data directory that holds a generated admin password.
pub const PASSWORD_FILE: &str = "admin-password";
/// The name of the initial admin account.
pub const ADMIN: &str = "admin";
/// The creator of the accounts that come from a node's configuration.
pub(super) const BOOTSTRAP_ACTOR: &str = "bootstrap";

/// Returns a new account with `*:admin` and no credentials.
pub(super) fn admin_record(kind: pb::AccountKind) -> pb::AccountRecord {
    let grant = pb::GrantRecord {
        pattern: Pattern::All.to_string(),
        rights: Rights::ADMIN.bits(),
        expires_at_ms: 0,
    };
    pb::AccountRecord {
        kind: kind.into(),
        grants: vec![grant],
        created_at_ms: wall_ms(),
        created_by: BOOTSTRAP_ACTOR.to_owned(),
        ..pb::AccountRecord::default()
    }
}

pub(super) fn bootstrap_authority() -> pb::Authority {
    pb::Authority {
        actor: BOOTSTRAP_ACTOR.to_owned(),
        everything: true,
        ..pb::Authority::default()
    }
}

impl Login {
    /// Runs until the cluster has a signing key and at least one account.
    pub(super) async fn bootstrap(self, data_dir: PathBuf) {
        loop {
            match self.create_missing(&data_dir).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to create the initial admin account; will retry")
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates whatever is missing if this node is the leader. Returns `true` if the signing key
    /// and an account already existed.
    async fn create_missing(&self, data_dir: &Path) -> io::Result<bool> {
        let view = self.view();
        let has_cluster = view.cluster()?.is_some();
        let (has_key, has_accounts) = (!view.signing_keys()?.is_empty(), view.has_accounts()?);
        if has_key && has_accounts {
            return Ok(true);
        }
        let metadata = &self.inner.metadata;
        let is_leader = metadata.status().leader == Some(metadata.identity().node());
        if !has_cluster || !is_leader {
            return Ok(false);
        }
        if !has_key {
            let command = Body::PutSigningKey(new_signing_key(wall_ms(), true)?);
            metadata
                .commit_ignoring_refusal(command, Budget::default())
                .await
                .map_err(io::Error::other)?;
        }
        if !has_accounts {
            self.create_admin(data_dir).await?;
        }
        Ok(false)
    }

    /// Creates the admin account with the configured password, or else a generated one.
    async fn create_admin(&self, data_dir: &Path) -> io::Result<()> {
        let file = data_dir.join(PASSWORD_FILE);
        let (password, password_file) = match std::env::var(PASSWORD_VARIABLE) {
            Ok(configured) if !configured.is_empty() => (SecretString::from(configured), None),
            _ => (may_block(|| initial_password(&file))?, Some(file)),
        };
        let record = pb::AccountRecord {
            password: passwords::hash(&password)?,
            ..admin_record(pb::AccountKind::User)
        };
        let command = Body::PutAccount(pb::PutAccount {
            name: ADMIN.to_owned(),
            record: Some(record),
            authority: Some(bootstrap_authority()),
            // The command is rejected if any user exists by the time that it is applied.
            only_first: true,
        });
        match self.inner.metadata.commit(command, Budget::default()).await {
            Ok(_) => match password_file {
                Some(password_file) => {
                    tracing::warn!(file = %password_file.display(), "created the initial admin account; log in as admin with the password in \
                         this file, then change the password and delete the file")
                }
                None => tracing::info!(
                    "created the initial admin account with the password from {PASSWORD_VARIABLE}"
                ),
            },
            // Another leader created the first account in the meantime.
            Err(WriteError::Refused(..)) => {}
            Err(WriteError::Failed(error)) => return Err(io::Error::other(error)),
            Err(WriteError::NotApplied(_)) => {
                return Err(io::Error::other(
                    "could not confirm that the account was created",
                ));
            }
        }
        Ok(())
    }
}

/// Returns the password in `file`, or generates one and syncs it to `file` if there is none.
pub fn initial_password(file: &Path) -> io::Result<SecretString> {
    match input_file::read_to_string(file) {
        Ok(stored) if !stored.trim().is_empty() => return Ok(stored.trim().to_owned().into()),
        Ok(_) => std::fs::remove_file(file)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let password = SecretString::from(hex::encode(rand::random::<[u8; 16]>()));
    let mut output = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(file)?;
    output.write_all(format!("{}\n", password.expose_secret()).as_bytes())?;
    output.sync_all()?;
    if let Some(dir) = file.parent() {
        durability::sync_dir(dir)?;
    }
    Ok(password)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn initial_password_is_private_and_persistent() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(PASSWORD_FILE);
        let first = initial_password(&file).unwrap();
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(first.expose_secret().len(), 32);
        let again = initial_password(&file).unwrap();
        assert_eq!(again.expose_secret(), first.expose_secret());
    }
}
