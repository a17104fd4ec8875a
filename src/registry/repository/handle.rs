//! The [`Repository`] handle, and the authorization check that creates it.
//!
//! Invariant: a `Repository` exists only for a request that this node or a peer has authorized.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use crate::model::access::{AccountName, Action, CredentialId, Pattern, Principal, Rights, Who};
use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1 as pb;
use crate::registry::admission::cache::AdmissionCaches;
use crate::registry::error::Error;
use crate::registry::handle::Registry;
use crate::registry::repository::client::ClientRequest;
use crate::registry::upstream::origin::Origin;

/// What permits a caller's action.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AdmittedBy {
    /// A grant of the action, or the repository's visibility.
    Rights,
    /// Only `anonymous-from`, whatever account the caller has.
    Network,
    /// Only the permission `pull-cached`.
    PullCached,
}

/// A repository that one principal is authorized to use. See [`Registry::authorize`].
#[derive(Clone)]
pub struct Repository {
    pub(crate) registry: Registry,
    pub(in crate::registry) name: RepositoryName,
    pub(in crate::registry) principal: Principal,
    pub(in crate::registry) rights: Rights,
    pub(in crate::registry) client: ClientRequest,
    /// Set when pushed manifests are part of an import.
    pub(in crate::registry) import: Option<pb::Import>,
    /// Set when pushed manifests are copies from this repository, whose blobs they use.
    pub(in crate::registry) copied_from: Option<RepositoryName>,
    admitted_by: AdmittedBy,
    /// The identity whose grant permits the action, if the caller has several.
    permitted_by: Option<AccountName>,
    /// Replaces the node's caches in a drill's read. An approval from before the fault would otherwise
    /// hide that a signature has become unreadable.
    own_admission_caches: Option<Arc<AdmissionCaches>>,
}

impl Registry {
    /// Returns the repository if `principal` may perform `action` on it in the current state.
    ///
    /// Does not check whether the repository exists, so that a refusal does not reveal that.
    pub fn authorize(
        &self,
        principal: &Principal,
        action: Action,
        repository: &RepositoryName,
    ) -> Result<Repository, Error> {
        let now_ms = self.metadata().wall_ms();
        let rights = self.view().rights(principal, repository, now_ms)?;
        if !rights.has_any(action.rights()) {
            let repository = repository.clone();
            return Err(Error::NotAllowed { action, repository });
        }
        let scope = Pattern::Only(repository.clone());
        Ok(Repository {
            permitted_by: self.view().permitting_identity(
                principal,
                &scope,
                action.rights(),
                now_ms,
            )?,
            ..self.repository(repository, principal.clone(), rights)
        })
    }

    /// Like [`Self::authorize`], for the request of a registry client. Also permits the pulls that
    /// `anonymous-from` or `pull-cached` allows.
    pub(crate) fn authorize_client(
        &self,
        principal: &Principal,
        action: Action,
        name: &RepositoryName,
        client: &ClientRequest,
    ) -> Result<Repository, Error> {
        let repository = match self.authorize(principal, action, name) {
            Err(denial @ Error::NotAllowed { .. }) => self
                .authorize_without_pull(principal, action, name, client.address)?
                .ok_or(denial)?,
            authorized => authorized?,
        };
        Ok(Repository {
            client: client.clone(),
            own_admission_caches: client.is_drill.then(Arc::default),
            ..repository
        })
    }

    /// Returns the repository if `action` is a pull that `anonymous-from` allows to `client`, or that
    /// `pull-cached` allows to `principal`.
    fn authorize_without_pull(
        &self,
        principal: &Principal,
        action: Action,
        repository: &RepositoryName,
        client: Option<IpAddr>,
    ) -> Result<Option<Repository>, Error> {
        if action != Action::Pull || !principal.scope_limit(repository).has(Rights::PULL) {
            return Ok(None);
        }
        let (view, now_ms) = (self.view(), self.metadata().wall_ms());
        let (admitted_by, permitted_by) = if view.is_open_to(repository, client)? {
            (AdmittedBy::Network, None)
        } else if view.may_pull_cached(principal, repository, now_ms)? {
            let scope = Pattern::Only(repository.clone());
            let identity =
                view.permitting_identity(principal, &scope, Rights::PULL_CACHED, now_ms)?;
            (AdmittedBy::PullCached, identity)
        } else {
            return Ok(None);
        };
        Ok(Some(Repository {
            admitted_by,
            permitted_by,
            ..self.repository(repository, principal.clone(), Rights::PULL)
        }))
    }

    fn repository(
        &self,
        name: &RepositoryName,
        principal: Principal,
        rights: Rights,
    ) -> Repository {
        Repository {
            registry: self.clone(),
            name: name.clone(),
            principal,
            rights,
            client: ClientRequest::default(),
            import: None,
            copied_from: None,
            admitted_by: AdmittedBy::Rights,
            permitted_by: None,
            own_admission_caches: None,
        }
    }

    /// Returns the repository for a request that a peer has already authorized, or `None` if
    /// `principal` is not a valid name.
    pub(crate) fn for_peer(
        &self,
        principal: &str,
        repository: &RepositoryName,
    ) -> Option<Repository> {
        let who = match principal {
            "anonymous" if self.inner.has_accounts => Who::Anonymous,
            "anonymous" => Who::Everyone,
            "local" => Who::Local,
            name => Who::of_rule_actor(name).or_else(|| self.resolve_account(name))?,
        };
        Some(self.repository(repository, Principal::new(who), Rights::ADMIN))
    }

    /// Resolves the name of an account that a peer has authenticated. An account that this node
    /// does not know yet gets no permissions of its own.
    fn resolve_account(&self, name: &str) -> Option<Who> {
        let name: AccountName = name.parse().ok()?;
        let account = self.view().account(&name).ok().flatten();
        let credentials = account.map(|account| account.credentials(self.metadata().wall_ms()));
        let credential = credentials.unwrap_or_default().into_iter().next();
        let credential = credential.unwrap_or(CredentialId(String::new()));
        Some(Who::Account { name, credential })
    }
}

impl Repository {
    /// Returns the name under which the caller's changes are recorded.
    pub(crate) fn actor(&self) -> &str {
        self.permitted_by
            .as_ref()
            .map_or(self.principal.as_str(), AccountName::as_str)
    }

    /// Returns the caller's identity that the `scanners` policy names, if there is one.
    pub(in crate::registry) fn listed_scanner(&self) -> io::Result<Option<AccountName>> {
        let view = self.registry.view();
        let listed = view.policy(&(&self.name).into())?.scanners.value;
        let accounts = view.accounts_of(&self.principal.who, self.registry.metadata().wall_ms())?;
        Ok(accounts
            .into_iter()
            .map(|(name, _)| name)
            .find(|name| listed.has(name.as_str())))
    }

    pub fn name(&self) -> &RepositoryName {
        &self.name
    }

    /// Returns the caches that this request's policy checks use.
    pub(in crate::registry) fn admission_caches(&self) -> &AdmissionCaches {
        match &self.own_admission_caches {
            Some(own) => own,
            None => &self.registry.inner.admission,
        }
    }

    /// Returns whether the caller may download. Without that, a read is only a check of a push.
    pub(crate) fn may_pull(&self) -> bool {
        self.rights.has(Rights::PULL)
    }

    /// Returns whether only `anonymous-from` permits the request.
    pub(crate) fn is_admitted_by_network(&self) -> bool {
        self.admitted_by == AdmittedBy::Network
    }

    /// Returns whether this is a HEAD request with a token that was requested for a push, as
    /// clients send before they push a manifest.
    pub(super) fn is_push_check(&self) -> bool {
        self.client.is_head
            && self.principal.scopes.is_some()
            && self.principal.scope_limit(&self.name).has_any(Rights::PUSH)
    }

    /// Returns the name that pulls are attributed to.
    pub(in crate::registry) fn puller(&self) -> Option<&AccountName> {
        self.principal
            .account()
            .or(self.client.claimed_scanner.as_ref())
    }

    /// Marks pushed manifests as imported. `tagged_at_ms` is their time at the source, or 0 if
    /// unknown.
    pub(crate) fn importing(self, tagged_at_ms: u64) -> Repository {
        let import = Some(pb::Import { tagged_at_ms });
        Repository { import, ..self }
    }

    /// Fails unless the caller may make the cache fetch a manifest, blob or list from `origin`.
    ///
    /// This is the only such decision. The check and update of a cached tag are not the caller's
    /// fetch, and need only the permission to pull it.
    pub(in crate::registry) fn check_may_fetch(&self, origin: &Origin) -> Result<(), Error> {
        origin.check_allowed()?;
        let (name, settings) = (&self.name, &origin.upstream.settings);
        // A caller with full access has no account to log in to, and could lift the default anyway.
        let needs_login = settings.needs_login
            && !(settings.login_is_default && self.principal.is_unrestricted());
        let next_step = match self.principal.account() {
            _ if !needs_login && self.admitted_by != AdmittedBy::PullCached => {
                return Ok(());
            }
            None => "log in first".to_owned(),
            Some(_) if self.counts_as_login()? => return Ok(()),
            Some(account) => format!(
                "{} may read only cached images, because it lacks the pull permission",
                self.permitted_by.as_ref().unwrap_or(account)
            ),
        };
        Err(Error::Denied(format!(
            "this content of {name} is not cached yet, and fetching it from {} requires authentication; {next_step}",
            settings.host
        )))
    }

    /// Returns whether the caller's account satisfies an upstream's `needs_login`. In a public
    /// repository any account does, except one that stands for the nodes of a Kubernetes cluster.
    fn counts_as_login(&self) -> io::Result<bool> {
        if self.admitted_by != AdmittedBy::Rights {
            return Ok(false);
        }
        let now_ms = self.registry.metadata().wall_ms();
        let granted = self
            .registry
            .view()
            .granted_to(&self.principal.who, now_ms)?;
        Ok(granted.rights_to(&self.name, now_ms).has(Rights::PULL)
            || !self.client.is_node_login
                && granted.patterns(Rights::PULL_CACHED, now_ms).is_empty())
    }

    /// Refuses early what the state machine would refuse.
    pub(crate) fn check_not_frozen(&self) -> Result<(), Error> {
        self.registry
            .view()
            .freeze_of(&self.name)?
            .map_or(Ok(()), |reason| Err(Error::Denied(reason)))
    }

    /// Fails if the repository is frozen or a read-only pull-through cache, or this region has drained.
    pub(in crate::registry) fn check_accepts_pushes(&self) -> Result<(), Error> {
        self.check_not_frozen()?;
        self.check_accepts_reports()
    }

    /// Like [`Self::check_accepts_pushes`], but scans continue during a freeze.
    pub(super) fn check_accepts_reports(&self) -> Result<(), Error> {
        if let Some(upstream) = self.registry.view().read_only_upstream(&self.name)? {
            return Err(Error::Denied(format!(
                "{} is a pull-through cache of {} and does not accept pushes; push to a repository outside {}/",
                self.name, upstream.settings.host, upstream.prefix
            )));
        }
        self.registry.node().check_accepts_pushes()
    }

    /// Refuses an upload of at least `bytes` that cannot fit a quota, whatever its content.
    pub(crate) fn check_room_for(&self, bytes: u64) -> Result<(), Error> {
        let view = self.registry.view();
        let refusal = view.upload_quota_error(&self.name, None, bytes)?;
        refusal.map_or(Ok(()), |reason| Err(Error::Denied(reason)))
    }

    /// Returns whether anyone may pull from the repository.
    pub fn is_public(&self) -> io::Result<bool> {
        let policy = self.registry.view().policy(&(&self.name).into())?;
        Ok(policy.public.value)
    }
}
