//! The authenticated identity of a request.

use std::sync::Arc;

use crate::model::access::name::AccountName;
use crate::model::access::rights::Rights;
use crate::model::access::scope::Scope;
use crate::model::oci::RepositoryName;

/// Identifies the secret that an account presented, by a hex prefix of its stored hash. Revoking
/// the secret also invalidates the tokens that were issued for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialId(pub String);

/// The identity of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Who {
    /// An unauthenticated client.
    Anonymous,
    /// Any client of a node that runs without accounts. It has full access.
    Everyone,
    /// A client of the admin socket in the node's data directory. It has full access.
    Local,
    /// A run of a replication rule, which is a client of the admin socket. Holds the name under
    /// which it is audited.
    Rule(String),
    /// An account, and the secret with which it authenticated.
    Account {
        name: AccountName,
        credential: CredentialId,
    },
}

/// Account names contain no colon, so no account can pose as a rule.
const RULE_ACTOR_PREFIX: &str = "replication:";

impl Who {
    /// The header in which a client of the admin socket names the replication rule that it runs.
    pub(crate) const RULE_HEADER: &'static str = "roadstead-replication-rule";

    /// Returns the name under which the replication rule `name` is audited.
    pub(crate) fn rule_actor(name: &str) -> String {
        format!("{RULE_ACTOR_PREFIX}{name}")
    }

    /// Returns the identity whose name is `actor`, if that is a rule's.
    pub(crate) fn of_rule_actor(actor: &str) -> Option<Who> {
        let name = actor.strip_prefix(RULE_ACTOR_PREFIX)?;
        name.parse::<RepositoryName>().ok()?;
        Some(Who::Rule(actor.to_owned()))
    }

    /// Identifies a client of the admin socket by the value of its [`Self::RULE_HEADER`].
    pub(crate) fn on_admin_socket(rule: Option<&str>) -> Who {
        let rule = rule.and_then(|name| Who::of_rule_actor(&Who::rule_actor(name)));
        rule.unwrap_or(Who::Local)
    }
}

/// A caller's identity, and the limits of the token that it presented.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    pub who: Who,
    /// The scopes to which a short-lived token is restricted; `None` for other credentials.
    pub scopes: Option<Arc<[Scope]>>,
    /// When the presented CI token expires, in seconds since the Unix epoch.
    pub until_s: Option<u64>,
}

impl Principal {
    pub fn new(who: Who) -> Principal {
        Principal {
            who,
            scopes: None,
            until_s: None,
        }
    }

    /// Returns the name that is stored in records and that ties an upload to its initiator.
    pub fn as_str(&self) -> &str {
        match &self.who {
            Who::Anonymous | Who::Everyone => "anonymous",
            Who::Local => "local",
            Who::Rule(actor) => actor.as_str(),
            Who::Account { name, .. } => name.as_str(),
        }
    }

    pub fn account(&self) -> Option<&AccountName> {
        match &self.who {
            Who::Account { name, .. } => Some(name),
            _ => None,
        }
    }

    /// Returns whether the caller has full access regardless of any grants.
    pub(crate) fn is_unrestricted(&self) -> bool {
        matches!(self.who, Who::Everyone | Who::Local | Who::Rule(_))
    }

    /// Returns whether the token's scopes, if there are any, permit the checks before a push.
    pub(crate) fn has_push_check_scope(&self, repository: &RepositoryName) -> bool {
        let permits = |scope: &Scope| {
            scope.repository().as_ref() == Some(repository) && scope.permits_push_checks()
        };
        self.scopes
            .as_ref()
            .is_none_or(|scopes| scopes.iter().any(permits))
    }

    /// Returns the most that the token's scopes allow on `repository`. Without scopes there is no
    /// limit, and the result is [`Rights::ADMIN`].
    pub(crate) fn scope_limit(&self, repository: &RepositoryName) -> Rights {
        let Some(scopes) = &self.scopes else {
            return Rights::ADMIN;
        };
        let matching = scopes
            .iter()
            .filter(|scope| scope.repository().as_ref() == Some(repository));
        matching
            .map(Scope::rights)
            .fold(Rights::NONE, |union, rights| union | rights)
    }
}
