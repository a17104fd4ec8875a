//! Constructs the [`Login`] service and starts its background tasks.

use std::path::PathBuf;
use std::time::Duration;

use crate::audit::Audit;
use crate::auth::forwarded::ReverseProxies;
use crate::auth::issuers::Issuers;
use crate::auth::ldap_outages::LdapOutages;
use crate::auth::passwords::Passwords;
use crate::auth::rechecks::Rechecks;
use crate::auth::request_limit::RequestLimits;
use crate::auth::state::{Inner, Login};
use crate::auth::throttle::Throttle;
use crate::auth::token_cache::TokenCache;
use crate::auth::untrusted_proxies::UntrustedProxies;
use crate::consensus::Metadata;
use crate::util::last_used::LastUsed;
use crate::util::loops::Loop;
use crate::util::shared::share;
use crate::util::tasks::Tasks;

/// The dependencies and settings of [`Login::start`].
pub struct Parts {
    /// The handle to the cluster's replicated state, which includes accounts and signing keys.
    pub metadata: Metadata,
    pub audit: Audit,
    /// The trusted reverse proxies and the registry's external URLs.
    pub front: ReverseProxies,
    pub tasks: Tasks,
    /// Whether authentication is enabled. If `false`, every client has full access.
    pub has_accounts: bool,
    /// Whether the operator has accepted that clients beyond loopback use plain HTTP.
    pub allows_plain_http: bool,
    /// The directory in which a generated admin password is stored.
    pub data_dir: PathBuf,
    /// Accounts are rejected when the node has had no contact with the leader for longer than this.
    pub max_stale: Option<Duration>,
}

impl Login {
    /// Creates the service and spawns its background tasks. Must be called within a Tokio runtime.
    pub fn start(parts: Parts) -> Login {
        let Parts {
            metadata,
            audit,
            front,
            tasks,
            has_accounts,
            allows_plain_http,
            data_dir,
            max_stale,
        } = parts;
        let inner = Inner {
            metadata,
            audit,
            proxies: front,
            untrusted_proxies: UntrustedProxies::default(),
            allows_plain_http,
            has_offered_plain_http: Default::default(),
            has_accounts,
            passwords: Passwords::new(tasks.clone()),
            throttle: Throttle::default(),
            token_cache: TokenCache::default(),
            last_used: LastUsed::default(),
            request_limits: RequestLimits::default(),
            recent_logins: Default::default(),
            max_stale,
            issuers: Issuers::new(),
            providers_with_split_groups: Default::default(),
            ldap_outages: LdapOutages::default(),
            rechecks: Rechecks::default(),
            tasks: tasks.clone(),
        };
        let login = Login {
            inner: share(inner),
        };
        if has_accounts {
            Loop::restarting(&tasks, "first-account")
                .run((login.clone(), data_dir), |(login, data_dir)| {
                    login.bootstrap(data_dir)
                });
            Loop::restarting(&tasks, "account-usage").run(login.clone(), Login::report_last_used);
            login.start_storing_addresses();
        }
        login
    }
}
