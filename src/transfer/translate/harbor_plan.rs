//! Translates Harbor's projects, members and robot accounts into a migration plan.
//!
//! Anything without an equivalent becomes a manual step with instructions for the operator.
//!
//! Roadstead has no projects. A project becomes a repository prefix with policies, such as `keep`
//! for tag retention. A role becomes a grant, such as `team/*:pull,push`.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::transfer::translate::harbor;
use crate::util::terminal::quoted;

/// The configuration of a Harbor server, as the JSON that its API returns.
#[derive(Debug, Default)]
pub struct HarborSnapshot {
    pub projects: Vec<Project>,
    pub robots: Vec<Value>,
    pub users: Vec<Value>,
    pub quotas: Vec<Value>,
    pub replications: Vec<Value>,
}

/// A Harbor project with its members and tag rules.
#[derive(Debug, Default)]
pub struct Project {
    /// The project's entry in `/projects`.
    pub info: Value,
    pub members: Vec<Value>,
    /// The tag immutability rules.
    pub immutable_rules: Vec<Value>,
    /// The retention policy, or null if there is none.
    pub retention: Value,
}

/// One row of the migration plan.
#[derive(Debug, PartialEq, serde::Serialize)]
pub struct Step {
    /// The item, such as `policy team` or `user ann`.
    pub what: String,
    /// The value to set, or the instructions for a manual step.
    pub to: String,
    #[serde(skip)]
    pub change: Change,
    /// Initially `new` or `by hand`, and later the result of applying the step.
    pub state: String,
}

/// The change that a step makes to the cluster.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Policy {
        prefix: String,
        key: &'static str,
        value: String,
    },
    /// A Harbor user or robot account, with its existing password hash.
    User {
        name: String,
        grants: Vec<String>,
        hash: String,
        expires_in_seconds: Option<u64>,
    },
    Group {
        name: String,
        grants: Vec<String>,
    },
    /// Nothing is applied automatically. The operator has to act.
    Manual,
}

impl Change {
    /// Returns true if both changes set `keep`, and this one overrides `parent` for a nested
    /// prefix.
    pub fn is_exception_to(&self, parent: &Change) -> bool {
        let prefixes = self.keep_prefix().zip(parent.keep_prefix());
        prefixes.is_some_and(|(prefix, parent)| prefix.starts_with(&format!("{parent}/")))
    }

    /// Returns the prefix on which this change sets the `keep` policy, if it does.
    fn keep_prefix(&self) -> Option<&str> {
        match self {
            Change::Policy { prefix, key, .. } if *key == "keep" => Some(prefix),
            _ => None,
        }
    }
}

/// Maps a Harbor role ID to permissions: 1 is project admin, 2 is developer and 4 is maintainer.
/// Guests can only pull.
fn role_permissions(role: &Value) -> &'static str {
    match role.as_u64() {
        Some(1) => "admin",
        Some(4) => "pull,push,delete",
        Some(2) => "pull,push",
        _ => "pull",
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Builds a grant such as `team/*:pull`. The project `*` stands for all projects.
fn grant(project: &str, permissions: &str) -> String {
    match project {
        "*" => format!("*:{permissions}"),
        project => format!("{project}/*:{permissions}"),
    }
}

/// Accumulates the steps of a plan.
struct PlanBuilder(Vec<Step>);

impl PlanBuilder {
    fn add(&mut self, item: String, details: String, change: Change) {
        let state = match change {
            Change::Manual => "by hand",
            _ => "new",
        };
        let state = state.to_owned();
        self.0.push(Step {
            what: item,
            to: details,
            change,
            state,
        });
    }

    fn add_policy(&mut self, prefix: &str, key: &'static str, value: String) {
        let change = Change::Policy {
            prefix: prefix.to_owned(),
            key,
            value: value.clone(),
        };
        self.add(format!("policy {prefix}"), format!("{key}={value}"), change);
    }

    fn add_manual(&mut self, item: String, details: impl ToString) {
        self.add(item, details.to_string(), Change::Manual);
    }

    /// Adds the steps for a project's visibility, proxy cache, immutability, retention and quota.
    fn add_project(&mut self, project: &Project, quotas: &[Value]) {
        let (info, name) = (&project.info, text(&project.info["name"]));
        if info["metadata"]["public"] == "true" {
            self.add_policy(name, "visibility", "public".to_owned());
        }
        if info["registry_id"].as_u64().is_some_and(|id| id > 0) {
            let instructions = format!("roadstead upstream add {name} REGISTRY --prefix {name}");
            self.add_manual(format!("proxy cache {name}"), instructions);
        }
        let rules = project
            .immutable_rules
            .iter()
            .filter(|rule| rule["disabled"] != true);
        let mut globs = Vec::new();
        for rule in rules {
            let selector = &rule["tag_selectors"][0];
            let pattern = text(&selector["pattern"]);
            let scope = text(&rule["scope_selectors"]["repository"][0]["pattern"]);
            match harbor::immutable_globs(rule) {
                Some(exact) => globs.extend(exact),
                None => {
                    let item = format!("immutable tags of {name}");
                    self.add_manual(
                        item,
                        format!("the rule for tags {pattern} in repositories {scope} cannot be expressed as a prefix policy"),
                    );
                }
            }
        }
        if !globs.is_empty() {
            self.add_policy(name, "immutable", globs.join(","));
        }
        let retention = harbor::project(name, &project.retention, &project.immutable_rules);
        for policy in retention.policies {
            self.add_policy(&policy.prefix, "keep", policy.keep);
        }
        for difference in retention.differs {
            self.add_manual(format!("retention of {name}"), difference);
        }
        let quota = quotas.iter().find(|quota| quota["ref"]["name"] == name);
        let limit = quota.and_then(|quota| quota["hard"]["storage"].as_u64());
        if let Some(limit) = limit.filter(|limit| *limit > 0) {
            self.add_policy(name, "quota", format!("{limit}B"));
        }
    }
}

/// Collects the grants of each user and group across all projects, keyed by `(is_group, name)`.
fn member_grants(snapshot: &HarborSnapshot) -> BTreeMap<(bool, String), Vec<String>> {
    let mut grants: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for project in &snapshot.projects {
        for member in &project.members {
            let is_group = member["entity_type"] == "g";
            let name = text(&member["entity_name"]).to_owned();
            let permissions = role_permissions(&member["role_id"]);
            let grant = grant(text(&project.info["name"]), permissions);
            grants.entry((is_group, name)).or_default().push(grant);
        }
    }
    for user in snapshot
        .users
        .iter()
        .filter(|user| user["sysadmin_flag"] == true)
    {
        let name = text(&user["username"]).to_owned();
        grants.insert((false, name), vec![grant("*", "admin")]);
    }
    grants
}

/// Returns a robot account's grants for images. Its other Harbor permissions are dropped.
fn robot_grants(robot: &Value) -> Vec<String> {
    let mut grants = Vec::new();
    for permission in robot["permissions"].as_array().into_iter().flatten() {
        let access = permission["access"].as_array().into_iter().flatten();
        let access: Vec<_> = access.filter(|access| access["effect"] != "deny").collect();
        let allows = |action: &str| {
            let grants_action = |access: &&Value| {
                let resource = text(&access["resource"]);
                access["action"] == action && ["repository", "artifact"].contains(&resource)
            };
            access.iter().any(grants_action)
        };
        let permissions = ["pull", "push", "delete"]
            .into_iter()
            .filter(|action| allows(action));
        let permissions: Vec<&str> = permissions.collect();
        if !permissions.is_empty() {
            let project = text(&permission["namespace"]);
            grants.push(grant(project, &permissions.join(",")));
        }
    }
    grants
}

/// Builds the migration plan. `now_s` is the Unix time in seconds.
///
/// `secrets` maps the names in Harbor's database to password hashes. The database omits the prefix
/// of robot names, such as `robot$`, so a robot uses the longest name that is a suffix of its own.
/// `command` returns the command that replaces a replication policy, or the reason that none does.
pub fn steps(
    snapshot: &HarborSnapshot,
    secrets: &BTreeMap<String, String>,
    now_s: u64,
    command: fn(&Value) -> Result<String, String>,
) -> Vec<Step> {
    let mut steps = PlanBuilder(Vec::new());
    for project in &snapshot.projects {
        steps.add_project(project, &snapshot.quotas);
    }
    for ((is_group, name), grants) in member_grants(snapshot) {
        let details = grants.join(" ");
        if is_group {
            let item = format!("group {name}");
            steps.add(item, details, Change::Group { name, grants });
        } else if let Some(hash) = secrets.get(&name).cloned() {
            let item = format!("user {name}");
            let expires_in_seconds = None;
            let change = Change::User {
                name,
                grants,
                hash,
                expires_in_seconds,
            };
            steps.add(item, details, change);
        } else {
            let grants: Vec<String> = grants
                .iter()
                .map(|grant| format!("--grant {}", quoted(grant)))
                .collect();
            let instructions = format!(
                "needs a new password: roadstead user add {} {}",
                quoted(&name),
                grants.join(" ")
            );
            steps.add_manual(format!("user {name}"), instructions);
        }
    }
    for robot in snapshot
        .robots
        .iter()
        .filter(|robot| robot["disable"] != true)
    {
        let (name, grants) = (text(&robot["name"]).to_owned(), robot_grants(robot));
        let expires_at_s = robot["expires_at"].as_u64();
        let item = format!("robot {name}");
        let expires_in_seconds = expires_at_s.map(|expires_at| expires_at.saturating_sub(now_s));
        let candidates = secrets
            .iter()
            .filter(|(db_name, _)| name.ends_with(db_name.as_str()));
        let hash = candidates
            .max_by_key(|(db_name, _)| db_name.len())
            .map(|(_, hash)| hash.clone());
        match hash {
            _ if grants.is_empty() || expires_in_seconds == Some(0) => {}
            Some(hash) => {
                let details = grants.join(" ");
                let change = Change::User {
                    name,
                    grants,
                    hash,
                    expires_in_seconds,
                };
                steps.add(item, details, change);
            }
            None => steps.add_manual(
                item,
                "secret not found in `--secrets`; create a new one with `roadstead robot create`",
            ),
        }
    }
    for policy in &snapshot.replications {
        steps.add_manual(
            format!("replication {}", text(&policy["name"])),
            command(policy).unwrap_or_else(|reason| reason),
        );
    }
    steps.0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn plan_lines(snapshot: &HarborSnapshot, secrets: &[&str]) -> Vec<String> {
        let secrets = secrets
            .iter()
            .map(|name| ((*name).to_owned(), "$h".to_owned()));
        let steps = steps(snapshot, &secrets.collect(), 1000, |policy| {
            Ok(format!(
                "roadstead export {}",
                text(&policy["dest_registry"]["url"])
            ))
        });
        let line = |step: &Step| format!("{} | {} | {}", step.what, step.to, step.state);
        steps.iter().map(line).collect()
    }

    #[test]
    fn sets_no_retention_on_repositories_that_harbor_skips() {
        let policies = |decoration: &str, cron: Option<&str>| {
            let project = Project {
                info: json!({"name": "shop"}),
                retention: json!({"trigger": {"settings": {"cron": cron}}, "rules": [{
                    "template": "latestPushedK", "params": {"latestPushedK": 1},
                    "tag_selectors": [{"decoration": "matches", "pattern": "**"}],
                    "scope_selectors": {"repository": [{"decoration": decoration, "pattern": "cache"}]}}]}),
                ..Project::default()
            };
            let mut steps = PlanBuilder(Vec::new());
            steps.add_project(&project, &[]);
            steps.0.retain(|step| step.change != Change::Manual);
            steps.0
        };
        let daily = Some("0 0 0 * * *");
        assert_eq!(policies("repoMatches", daily), []);
        assert_eq!(policies("repoExcludes", None), []);
        let [cache, shop]: [Step; 2] = policies("repoExcludes", daily).try_into().unwrap();
        assert_eq!([cache.what, cache.to], ["policy shop/cache", "keep=all"]);
        assert!(cache.change.is_exception_to(&shop.change));
        assert!(!shop.change.is_exception_to(&cache.change));
    }

    #[test]
    fn translates_project_and_lists_manual_steps() {
        let project = Project {
            info: json!({"project_id": 1, "name": "team", "metadata": {"public": "true"}}),
            members: vec![
                json!({"entity_name": "ann", "role_id": 1, "entity_type": "u"}),
                json!({"entity_name": "bob", "role_id": 2, "entity_type": "u"}),
                json!({"entity_name": "devs", "role_id": 3, "entity_type": "g"}),
            ],
            immutable_rules: vec![
                json!({"tag_selectors": [{"decoration": "matches", "pattern": "{v*,release-*}"}],
                "scope_selectors": {"repository": [{"decoration": "repoMatches", "pattern": "**"}]}}),
            ],
            retention: json!({"rules": [{"template": "latestPushedK", "params": {"latestPushedK": 10},
                "tag_selectors": [{"decoration": "matches", "pattern": "**"}]}],
                "trigger": {"kind": "Schedule", "settings": {"cron": "0 0 0 * * *"}}}),
        };
        let robot = |name: &str, expires: i64| {
            json!({"name": name, "expires_at": expires, "permissions": [{"namespace": "team",
                "access": [{"resource": "repository", "action": "pull"}, {"resource": "repository", "action": "push"}]}]})
        };
        let snapshot = HarborSnapshot {
            projects: vec![project],
            robots: vec![
                robot("robot$team+ci", -1),
                robot("robot$team+old", 10),
                robot("robot$team+new", 2000),
            ],
            users: vec![json!({"username": "admin", "sysadmin_flag": true})],
            quotas: vec![json!({"ref": {"name": "team"}, "hard": {"storage": 1000}})],
            replications: vec![
                json!({"name": "out", "dest_registry": {"id": 3, "url": "https://partner.example.com"}}),
            ],
        };
        let secrets = ["ann", "team+ci", "ci"];
        let by_hand = "needs a new password: roadstead user add";
        assert_eq!(
            plan_lines(&snapshot, &secrets),
            [
                "policy team | visibility=public | new".to_owned(),
                "policy team | immutable=v*,release-* | new".to_owned(),
                "policy team | keep=*:newest=10,v*|release-*,@images | new".to_owned(),
                "policy team | quota=1000B | new".to_owned(),
                format!("user admin | {by_hand} admin --grant '*:admin' | by hand"),
                "user ann | team/*:admin | new".to_owned(),
                format!("user bob | {by_hand} bob --grant 'team/*:pull,push' | by hand"),
                "group devs | team/*:pull | new".to_owned(),
                "robot robot$team+ci | team/*:pull,push | new".to_owned(),
                "robot robot$team+new | secret not found in `--secrets`; create a new one with `roadstead robot create` | by hand"
                    .to_owned(),
                "replication out | roadstead export https://partner.example.com | by hand"
                    .to_owned(),
            ]
        );
    }
}
