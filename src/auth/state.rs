//! The [`Login`] service and the state that its authentication methods share.

use std::collections::BTreeSet;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::audit::Audit;
use crate::auth::error::Denied;
use crate::auth::forwarded::{RequestOrigin, ReverseProxies, with_tls_beyond_loopback};
use crate::auth::issuers::Issuers;
use crate::auth::ldap_outages::LdapOutages;
use crate::auth::login_history::LoginHistory;
use crate::auth::passwords::Passwords;
use crate::auth::rechecks::Rechecks;
use crate::auth::request_limit::{RequestLimits, RequestPermit};
use crate::auth::throttle::Throttle;
use crate::auth::token_cache::TokenCache;
use crate::auth::untrusted_proxies::UntrustedProxies;
use crate::consensus::Metadata;
use crate::model::access::{AccountName, Principal, ProviderName};
use crate::state::View;
use crate::util::last_used::LastUsed;
use crate::util::shared::Shared;
use crate::util::tasks::Tasks;

/// Authenticates clients and issues tokens. Clones share the same state.
#[derive(Clone)]
pub struct Login {
    pub(super) inner: Shared<Inner>,
}

pub(super) struct Inner {
    /// The handle to the cluster's replicated state, which includes accounts and signing keys.
    pub metadata: Metadata,
    pub audit: Audit,
    pub proxies: ReverseProxies,
    pub untrusted_proxies: UntrustedProxies,
    /// Whether the operator has accepted that clients beyond loopback use plain HTTP.
    pub allows_plain_http: bool,
    /// Whether such a client was told to use plain HTTP anyway, before the upgrade is finalized.
    pub has_offered_plain_http: AtomicBool,
    /// Whether authentication is enabled. If `false`, every client has full access.
    pub has_accounts: bool,
    pub passwords: Passwords,
    pub throttle: Throttle,
    pub token_cache: TokenCache,
    /// The time at which each account was last used on this node.
    pub last_used: LastUsed<AccountName>,
    pub request_limits: RequestLimits,
    pub recent_logins: LoginHistory,
    /// Accounts are rejected when the node has had no contact with the leader for longer than this.
    pub max_stale: Option<Duration>,
    /// The cached endpoints and keys of OpenID Connect issuers.
    pub issuers: Issuers,
    /// The providers whose groups claim this node has split at commas, before the upgrade is finalized.
    pub providers_with_split_groups: Mutex<BTreeSet<ProviderName>>,
    pub ldap_outages: LdapOutages,
    /// The result of the latest periodic directory check of each LDAP user.
    pub rechecks: Rechecks,
    pub tasks: Tasks,
}

impl Login {
    /// Returns the request's client address and base URL, accounting for trusted proxies.
    pub fn request_origin(&self, request: &http::request::Parts) -> RequestOrigin {
        let mut found = self.inner.proxies.request_origin(request);
        if !self.inner.allows_plain_http
            && self.inner.proxies.external_urls.is_empty()
            && let Some(secure) = found.origin.as_deref().and_then(with_tls_beyond_loopback)
        {
            // A proxy may terminate TLS without saying so, and its clients send their passwords to this URL.
            if matches!(self.view().has_safe_defaults(), Ok(false)) {
                self.inner
                    .has_offered_plain_http
                    .store(true, Ordering::Relaxed);
            } else {
                found.origin = Some(secure);
            }
        }
        found
    }

    pub(crate) fn proxies(&self) -> &ReverseProxies {
        &self.inner.proxies
    }

    /// Returns the registry's base URLs, without a trailing slash: the configured external URLs, or
    /// else the URL that `request` used.
    pub fn origins(&self, request: &http::request::Parts) -> Vec<String> {
        match self.inner.proxies.external_urls.as_slice() {
            [] => self.request_origin(request).origin.into_iter().collect(),
            configured => configured.to_vec(),
        }
    }

    /// Returns whether `host` is the authority of one of the configured external URLs.
    pub fn is_external_host(&self, host: &str) -> bool {
        self.inner.proxies.is_external(host)
    }

    /// Returns whether authentication is enabled.
    pub fn has_accounts(&self) -> bool {
        self.inner.has_accounts
    }

    /// Returns `registry.auth_max_stale`, if it applies.
    pub(crate) fn max_stale(&self) -> Option<Duration> {
        self.inner.max_stale.filter(|_| self.inner.has_accounts)
    }

    pub fn audit(&self) -> &Audit {
        &self.inner.audit
    }

    /// Waits until the principal's account is below its limit of concurrent requests. Hold the
    /// permit while handling the request.
    pub async fn admit(&self, principal: &Principal) -> Result<RequestPermit, Denied> {
        self.inner.request_limits.admit(principal).await
    }

    /// Returns a read-only view of this node's copy of the replicated state.
    pub(super) fn view(&self) -> View {
        self.inner.metadata.view()
    }

    /// Returns `principal`, or `None` if its account or credential has expired or been revoked.
    pub(super) fn accept_if_valid(&self, principal: Principal) -> io::Result<Option<Principal>> {
        let now_ms = self.inner.metadata.wall_ms();
        let is_valid = self.view().is_live(&principal, now_ms)?;
        Ok(is_valid.then_some(principal))
    }
}
