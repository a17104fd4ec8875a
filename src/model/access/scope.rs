//! The scopes of short-lived bearer tokens, such as `repository:acme/app:pull,push`, as defined by
//! the "Docker Registry v2 authentication" specification.

use serde::{Deserialize, Serialize};

use crate::model::access::rights::Rights;
use crate::model::oci::RepositoryName;

/// The number of scopes parsed per request. Further scopes are silently not granted.
const MAX_SCOPES: usize = 100;

/// The action that permits only the checks before a push. No client requests it.
const CHECK_ACTION: &str = "check";

/// A resource and the actions allowed on it, in the form used in token claims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    #[serde(rename = "type")]
    pub kind: String,
    pub name: String,
    pub actions: Vec<String>,
}

impl Scope {
    /// Parses `TYPE:NAME:ACTIONS`. The name may contain colons, as in `host:port/name`.
    pub fn parse(text: &str) -> Option<Scope> {
        let (kind, rest) = text.split_once(':')?;
        let (name, actions) = rest.rsplit_once(':')?;
        let mut unique = Vec::new();
        for action in actions.split(',').filter(|action| !action.is_empty()) {
            if !unique.contains(&action) && unique.len() < 8 {
                unique.push(action);
            }
        }
        Some(Scope {
            kind: kind.to_owned(),
            name: name.to_owned(),
            actions: unique.into_iter().map(str::to_owned).collect(),
        })
    }

    /// Returns the repository that the scope refers to, if any. A resource class, as in
    /// `repository(plugin)`, is ignored.
    pub fn repository(&self) -> Option<RepositoryName> {
        let (kind, _class) = self.kind.split_once('(').unwrap_or((&self.kind, ""));
        (kind == "repository").then(|| self.name.parse().ok())?
    }

    pub fn is_catalog(&self) -> bool {
        self.kind == "registry" && self.name == "catalog"
    }

    /// Returns the permissions that the scope's actions request.
    pub fn rights(&self) -> Rights {
        let rights_of = |action: &String| match action.as_str() {
            "pull" => Rights::PULL,
            "push" => Rights::PUSH,
            "delete" => Rights::DELETE,
            "*" => Rights::PULL | Rights::PUSH | Rights::DELETE,
            _ => Rights::NONE,
        };
        self.actions
            .iter()
            .map(rights_of)
            .fold(Rights::NONE, |union, rights| union | rights)
    }

    /// Returns whether the scope permits the checks before a push.
    pub(crate) fn permits_push_checks(&self) -> bool {
        self.rights().has_any(Rights::PUSH)
            || self.actions.iter().any(|action| action == CHECK_ACTION)
    }

    /// Removes the actions that `allowed` does not permit. Returns `None` if none remain.
    ///
    /// Helm requests only `pull` for the checks before a push, so an account that may push but not
    /// pull gets the action for those checks instead.
    pub fn limited(self, allowed: Rights) -> Option<Scope> {
        if self.rights() == Rights::PULL
            && !allowed.has(Rights::PULL)
            && allowed.has_any(Rights::PUSH)
        {
            let actions = vec![CHECK_ACTION.to_owned()];
            return Some(Scope { actions, ..self });
        }
        let is_allowed = |action: &String| match action.as_str() {
            "pull" => allowed.has(Rights::PULL),
            "push" => allowed.has_any(Rights::PUSH),
            "delete" => allowed.has(Rights::DELETE),
            _ => false,
        };
        let mut actions = self.actions;
        if actions.iter().any(|action| action == "*") {
            actions = ["pull", "push", "delete"].map(str::to_owned).to_vec();
        }
        actions.retain(is_allowed);
        (!actions.is_empty()).then_some(Scope { actions, ..self })
    }
}

/// Parses lists of space-separated scopes, skipping invalid ones.
pub fn parse_all<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<Scope> {
    let words = texts.flat_map(str::split_ascii_whitespace);
    words.filter_map(Scope::parse).take(MAX_SCOPES).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    #[test]
    fn a_pull_scope_of_a_push_only_account_permits_only_checks() {
        let limited = |allowed| Scope::parse("repository:a:pull").unwrap().limited(allowed);
        let check = limited(Rights::CREATE).unwrap();
        assert!(check.permits_push_checks() && check.rights().is_empty());
        assert!(
            !limited(Rights::PULL | Rights::PUSH)
                .unwrap()
                .permits_push_checks()
        );
        assert_eq!(limited(Rights::DELETE), None);
    }

    #[test]
    fn parses_names_with_colons() {
        let scope = Scope::parse("repository:host:5000/team/app:pull,push,pull").unwrap();
        assert_eq!(scope.name, "host:5000/team/app");
        assert_eq!(scope.actions, ["pull", "push"]);
        assert_eq!(
            scope.repository(),
            None,
            "repository names cannot contain a colon"
        );
        let plugin = Scope::parse("repository(plugin):acme/app:pull").unwrap();
        assert_eq!(plugin.repository(), "acme/app".parse().ok());
        let texts = [
            "repository:a:pull repository:b:push",
            "x",
            "registry:catalog:*",
        ];
        let scopes = parse_all(texts.into_iter());
        assert_eq!(scopes.len(), 3);
        assert!(scopes[2].is_catalog());
    }

    #[test]
    fn limits_actions_to_allowed_rights() {
        for (text, allowed, expected) in [
            ("repository:a:pull,push", Rights::CREATE, Some("push")),
            ("repository:a:pull", Rights::PUSH, Some("check")),
            ("repository:a:delete", Rights::PUSH, None),
            ("repository:a:*", Rights::PULL, Some("pull")),
            ("repository:a:admin,read", Rights::ADMIN, None),
        ] {
            let limited = Scope::parse(text).unwrap().limited(allowed);
            let actions = limited.map(|scope| scope.actions.join(","));
            assert_eq!(actions.as_deref(), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn limiting_never_adds_rights(text in any::<String>(), bits in 0u32..32) {
            for scope in parse_all(std::iter::once(text.as_str())) {
                let allowed = Rights::from_bits(bits);
                if let Some(limited) = scope.limited(allowed) {
                    let may_push = allowed.has_any(Rights::PUSH);
                    let widened = if may_push { allowed | Rights::PUSH } else { allowed };
                    assert!(widened.has(limited.rights()));
                }
            }
        }
    }
}
