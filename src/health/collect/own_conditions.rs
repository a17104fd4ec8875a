//! Collects the conditions that only this node can detect, by querying its components.

use std::io;
use std::time::Instant;

use crate::auth::login_history::Urgency;
use crate::consensus::findings::Scan;
use crate::health::collect::sources::Sources;
use crate::health::commit_progress;
use crate::model::access::AccountName;
use crate::model::conditions::{Code, Condition, abridged, codes};
use crate::model::space::ADVICE;

/// The number of accounts whose rejected logins get a condition of their own.
const MAX_REJECTED_ACCOUNTS: usize = 6;

impl Sources {
    /// Updates the findings that this node reports to itself and to its peers.
    pub(super) fn update_own_findings(&self, scan: Option<&Scan>) -> io::Result<()> {
        let max_stale = self.login.max_stale().filter(|_| self.registry.is_some());
        let has_stale_logins = max_stale.is_some()
            && self.metadata.check_fresh().is_err()
            && self.metadata.staleness() > max_stale;
        let findings = self.metadata.findings();
        findings.set_notice(codes::PEER_CERTIFICATE_DATES, self.peers.date_errors());
        let found = self.poll(has_stale_logins)?.into_iter();
        let mut polled = Vec::from_iter(found.map(|(code, it)| findings.own_condition(code, it)));
        polled.extend(self.rejected_logins());
        let mut latest = findings.latest();
        latest.polled = polled;
        latest.report.logins_need_quorum = max_stale.is_some();
        latest.report.expiries = scan.map(|it| it.local_expiries.clone()).unwrap_or_default();
        Ok(())
    }

    fn poll(&self, has_stale_logins: bool) -> io::Result<Vec<(Code, String)>> {
        let (mut found, region) = (Vec::new(), self.peers.identity().region());
        let migration = self.metadata.check_migrated().err();
        found.extend(migration.map(|reason| (codes::MIGRATION_WAITING, reason)));
        if self.have_writes_stalled() {
            let message = format!(
                "pushes are blocked: the leader in {region} reaches a quorum, but cannot commit \
                 writes; check the MTU and the packet loss between the voters"
            );
            found.push((codes::WRITES_STALLED, message));
        }
        if has_stale_logins {
            let message = format!(
                "region {region} refuses private pulls, because it has had no contact with a \
                 leader for longer than registry.auth_max_stale; restore the quorum, or restart \
                 its nodes without that setting"
            );
            found.push((codes::LOGINS_STALE, message));
        }
        if self.registry.as_ref().is_some_and(|it| it.is_nearly_full()) {
            let message = format!(
                "the disk of region {region} is nearly full, so large layers do not fit; {ADVICE}"
            );
            found.push((codes::DISK_NEARLY_FULL, message));
        }
        if self.metadata.metrics().state_differs.get() > 0 {
            let message = "regions have different metadata at the same log index; run \
                           `roadstead verify --metadata` to see which ones";
            found.push((codes::STATES_DIFFER, message.to_owned()));
        }
        found.extend(self.login.proxy_conditions()?);
        found.extend(self.login.plain_http_condition()?);
        found.extend(self.login.group_claim_condition()?);
        let refused = self.metadata.proposer().trials.warning();
        found.extend(refused.map(|it| (codes::COMMAND_REFUSED, it)));
        let tls = self.registry.as_ref().and_then(|it| it.tls());
        found.extend(tls.and_then(|it| it.misuse()).map(|fault| {
            let message = format!(
                "the registry certificate of region {region} {fault}, so clients reject it; replace \
                 its files, which the node reloads without a restart"
            );
            (codes::REGISTRY_CERTIFICATE_INVALID, message)
        }));
        let files = self.certificate_files().into_iter();
        found.extend(files.map(|it| (codes::CERTIFICATE_FILES, it)));
        let mut signers = self.metadata.view().signers()?;
        signers.retain(|signer| self.registry.iter().any(|it| it.has_outdated_root(signer)));
        if let Some(names) = abridged(&Vec::from_iter(signers.iter().map(|it| it.name.as_str()))) {
            let message = format!(
                "the trusted root of signer {names} may be outdated, because a signature with its \
                 identity is from an unknown authority; run `roadstead signer add {} \
                 --trusted-root FILE` with a current root",
                signers[0].name
            );
            found.push((codes::TRUSTED_ROOT_OUTDATED, message));
        }
        let ambiguity = self
            .registry
            .as_ref()
            .and_then(|it| it.upstream_cache().recent_ambiguity());
        found.extend(ambiguity.map(|reason| {
            (
                codes::MIRROR_NAME_AMBIGUOUS,
                format!("region {region} refused a pull: {reason}"),
            )
        }));
        Ok(found)
    }

    fn have_writes_stalled(&self) -> bool {
        let (raft, local) = (self.metadata.status(), self.peers.identity().node());
        let mut latest = self.metadata.findings().latest();
        commit_progress::observe(&mut latest.commit_wait, &raft, local, Instant::now())
    }

    /// Describes the certificate files that this node has rejected, or that do not suit all clients.
    fn certificate_files(&self) -> Vec<String> {
        let region = self.peers.identity().region();
        let tls = self.registry.as_ref().and_then(|registry| registry.tls());
        let errors = [
            ("registry", tls.and_then(|it| it.reload_error.get())),
            (
                "peer",
                self.peers.tls().and_then(|it| it.reload_error.get()),
            ),
        ];
        let rejected = errors.into_iter().filter_map(|(kind, error)| {
            Some(format!(
                "region {region} failed to reload its {kind} certificate, and still uses the \
                 previous one; correct the files before the node restarts: {}",
                error?
            ))
        });
        // A certificate that no client accepts is a failure instead.
        let unsuitable = tls.filter(|it| it.misuse().is_none());
        let unsuitable = unsuitable.and_then(|it| it.warning());
        let unsuitable =
            unsuitable.map(|it| format!("the registry certificate of region {region} {it}"));
        rejected.chain(unsuitable).collect()
    }

    /// Returns a condition for each of the most urgent accounts, and one for all others of each urgency.
    fn rejected_logins(&self) -> Vec<Condition> {
        let mut accounts = self.login.rejected_accounts();
        accounts.sort();
        let (first, others) = accounts.split_at(accounts.len().min(MAX_REJECTED_ACCOUNTS));
        let groups = first.chunks(1).chain(others.chunk_by(|a, b| a.0 == b.0));
        let region = self.peers.identity().region();
        let describe = |group: &[(Urgency, AccountName, String)]| {
            let names = abridged(&Vec::from_iter(group.iter().map(|it| it.1.as_str())))?;
            let (code, verb) = match group.first()?.0 {
                Urgency::Failing => (codes::LOGINS_FAILING, "keeps rejecting"),
                Urgency::Rejected => (codes::LOGINS_REJECTED, "rejected"),
                Urgency::Personal => (codes::PERSONAL_LOGINS_REJECTED, "rejected"),
            };
            let reason = match group {
                [(.., reason)] => format!(": {reason}"),
                _ => String::new(),
            };
            let message = format!(
                "region {region} {verb} credentials of {names} that recently worked{reason}; to \
                 find the clients, run `roadstead audit --since 1h --outcome denied` there"
            );
            let condition = self.metadata.findings().own_condition(code, message);
            Some(condition.about(format!("account {names}")))
        };
        groups.filter_map(describe).collect()
    }
}
