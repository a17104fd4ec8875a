//! Keeps the robot account `installer` at the secret in `cluster.admin_token_file`, so that jobs can
//! administer a cluster from which nothing was copied.
//!
//! A node applies each version of its file once, and records that. The version with which it joins
//! a cluster changes nothing, so an outdated file undoes neither a rotation nor a revocation.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;

use crate::audit::{Event, Outcome};
use crate::auth::bootstrap::{BOOTSTRAP_ACTOR, admin_record, bootstrap_authority};
use crate::auth::secret::read_supplied_secret;
use crate::auth::state::Login;
use crate::consensus::WriteError;
use crate::model::conditions::codes;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::net::certs::write_private;
use crate::util::budget::Budget;
use crate::util::disk_io::may_block;
use crate::util::loops::Loop;

const NAME: &str = "installer";
/// The file in the data directory that identifies the secret that this node last applied.
const APPLIED_FILE: &str = "admin-token-applied";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive failures before the status warns. A node that joins needs a moment to
/// receive the account.
const MIN_REPORTED_FAILURES: u32 = 10;

/// The node's place in its cluster when it started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    Founding,
    Joining,
    Alone,
    Member,
}

impl Login {
    /// Applies the secret in `file`, and every change of it, until the node stops.
    pub(crate) fn start_installer(&self, file: PathBuf, data_dir: &Path, start: Start) {
        let marker = data_dir.join(APPLIED_FILE);
        let applied = match start {
            // The file may have outlived the metadata of an earlier node.
            Start::Founding | Start::Joining => String::new(),
            Start::Alone | Start::Member => {
                may_block(|| std::fs::read_to_string(&marker)).unwrap_or_default()
            }
        };
        // A restart would forget `applied`, and could undo a later rotation or revocation.
        let installer = Loop::stopping(&self.inner.tasks, "installer-token").starting_now();
        let state = (self.clone(), file, marker, applied, start, 0);
        installer.every(
            POLL_INTERVAL,
            state,
            |(login, file, marker, applied, start, failures)| {
                Box::pin(async {
                    let result = login.apply_installer(file, marker, applied, *start).await;
                    let result = result.map_err(|error| {
                        anyhow!(
                            "cluster.admin_token_file ({}) is not in effect: {error}",
                            file.display()
                        )
                    });
                    login.report_installer(result.as_ref().err(), failures);
                    result
                })
            },
        );
    }

    /// Updates the condition after a pass that ended with `error`, and counts consecutive `failures`.
    fn report_installer(&self, error: Option<&anyhow::Error>, failures: &mut u32) {
        let metadata = &self.inner.metadata;
        // Without a quorum, the node can neither apply the token nor know the current account.
        if error.is_some() && !(metadata.is_fresh() && metadata.check_writes().is_ok()) {
            return;
        }
        *failures = error.map_or(0, |_| failures.saturating_add(1));
        let lasting = error.filter(|_| *failures >= MIN_REPORTED_FAILURES);
        let region = metadata.identity().region();
        let warning = lasting.map(|error| format!("in region {region}, {error}"));
        metadata
            .findings()
            .set_notice(codes::ADMIN_TOKEN_NOT_APPLIED, warning);
    }

    async fn apply_installer(
        &self,
        file: &Path,
        marker: &Path,
        applied: &mut String,
        start: Start,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (metadata, hash) = (
            &self.inner.metadata,
            may_block(|| read_supplied_secret(file))?,
        );
        // A restore or recovery starts a new lineage, which may lack the secret.
        let lineage = metadata.identity().cluster().map(|cluster| cluster.lineage);
        let version = format!("{} {}\n", lineage.unwrap_or_default(), hex::encode(&hash));
        let name = NAME.parse()?;
        if start == Start::Joining && applied.is_empty() {
            may_block(|| write_private(marker, version.as_bytes()))?;
            applied.clone_from(&version);
        }
        // `admin` is created only while there is no other account.
        if !self.view().has_accounts()? {
            return Ok(());
        }
        if version == *applied {
            let mut secrets = self
                .view()
                .account(&name)?
                .into_iter()
                .flat_map(|account| account.record.secrets);
            return secrets.any(|secret| secret.hash == hash).then_some(()).ok_or_else(|| {
                format!("the account {NAME} has another secret or was removed; give every node the same file, with a secret that was never revoked or replaced").into()
            });
        }
        let account = metadata
            .confirm(Budget::default(), |view| view.account(&name))
            .await?;
        let may_change = match account {
            Some(_) => start != Start::Member || !applied.is_empty(),
            None => !applied.contains(&hex::encode(&hash)),
        };
        if may_change
            && let Some((action, command)) = change(
                account.map(|account| account.record),
                hash,
                metadata.wall_ms(),
            )?
        {
            match metadata.commit(command, Budget::default()).await {
                Ok(index) => {
                    let event = Event::new(BOOTSTRAP_ACTOR, action, NAME, Outcome::Done);
                    self.audit().write(
                        event
                            .at_index(index)
                            .with_detail("from cluster.admin_token_file"),
                    );
                }
                Err(WriteError::Failed(error)) => return Err(error.into()),
                // A revoked secret would be refused every time.
                Err(WriteError::Refused(refused, _)) if refused.reason() == pb::Reason::Invalid => {
                    tracing::warn!(
                        why = refused.message,
                        "failed to apply cluster.admin_token_file"
                    );
                }
                Err(WriteError::Refused(refused, _)) => return Err(refused.message.into()),
                Err(WriteError::NotApplied(_)) => return Err("the change was not confirmed".into()),
            }
        }
        may_block(|| write_private(marker, version.as_bytes()))?;
        *applied = version;
        Ok(())
    }
}

/// Returns the audit action and the command that give the account the secret with this `hash`, or
/// `None` if it has that secret.
fn change(
    stored: Option<pb::AccountRecord>,
    hash: Vec<u8>,
    now_ms: u64,
) -> Result<Option<(&'static str, Body)>, String> {
    let (name, authority) = (NAME.to_owned(), Some(bootstrap_authority()));
    let Some(stored) = stored else {
        let mut record = admin_record(pb::AccountKind::Token);
        record.secrets.push(pb::SecretRecord {
            hash: hash.into(),
            created_at_ms: now_ms,
            expires_at_ms: 0,
        });
        let put = pb::PutAccount {
            name,
            record: Some(record),
            authority,
            only_first: false,
        };
        return Ok(Some(("token-add", Body::PutAccount(put))));
    };
    if stored.created_by != BOOTSTRAP_ACTOR {
        return Err(format!(
            "{} created another account named {NAME}; remove that account",
            stored.created_by
        ));
    }
    if stored.secrets.iter().any(|secret| secret.hash == hash) {
        return Ok(None);
    }
    let rotate = pb::RotateSecret {
        name,
        hash: hash.into(),
        keep_old_until_ms: 0,
        expires_at_ms: stored.expires_at_ms,
        now_ms,
        authority,
    };
    Ok(Some(("token-rotate", Body::RotateSecret(rotate))))
}
