//! Conditions of upstreams and pull policies.

use std::io;

use crate::model::conditions::{Condition, abridged, codes};
use crate::model::policy::is_under;
use crate::model::timestamp;
use crate::model::upstream::Upstream;
use crate::state::keys;
use crate::state::query::View;

pub(super) fn check(view: &View, all: &mut Vec<Condition>) -> io::Result<()> {
    let untrusted = listed(&view.prefixes_without_trust()?);
    if view.has_safe_defaults()? {
        if let Some(prefixes) = untrusted {
            let (code, scope) = if view.trusts_nothing()? {
                (codes::NOTHING_TRUSTED, "any repository")
            } else {
                (codes::NO_TRUSTED_SIGNER, prefixes.as_str())
            };
            all.push(code.of_cluster(format!(
                "every pull from {scope} is refused, because unsigned=refuse has no trusted key \
                 or signer there; set signed-by=@FILE, or run `roadstead signer add`"
            )));
        }
        all.extend(held_back_tags(view)?);
        return Ok(());
    }
    let mut report = |subject: &str, message: Option<String>| {
        let condition = message.map(|message| codes::UNSAFE_UNTIL_FINALIZED.of_cluster(message));
        all.extend(condition.map(|condition| condition.about(subject.to_owned())));
    };
    let message = untrusted.map(|prefixes| {
        format!(
            "unsigned=refuse has no trusted key or signer for {prefixes}, so unsigned images are \
             served; finalizing refuses every pull there; first set signed-by=@FILE, run \
             `roadstead signer add`, or set unsigned=allow"
        )
    });
    report("policy unsigned", message);
    let message = listed(&upstreams_lending_credentials(view)?).map(|names| {
        format!(
            "anonymous clients can fetch any image with the credentials of upstream {names}; \
             finalizing sets `--needs-login true`; to keep anonymous fetches, first list their \
             repositories with `roadstead upstream set NAME --allow PATTERN`"
        )
    });
    report("upstream credentials", message);
    let message = listed(&prefixes_with_min_age(view)?).map(|prefixes| {
        format!(
            "min-age for {prefixes} admits images without a plausible creation date immediately; \
             after finalizing, they wait from their first pull; first pull those that you need"
        )
    });
    report("policy min-age", message);
    Ok(())
}

fn listed(names: &[String]) -> Option<String> {
    abridged(&Vec::from_iter(names.iter().map(String::as_str)))
}

fn overlaps(upstream: &Upstream, prefix: &str) -> bool {
    is_under(upstream.policy_prefix(), prefix) || is_under(prefix, upstream.policy_prefix())
}

/// Returns the upstreams whose anonymous fetches end when the upgrade is finalized.
fn upstreams_lending_credentials(view: &View) -> io::Result<Vec<String>> {
    let mut rules = view.network_rules(keys::ANONYMOUS_NETWORKS)?;
    rules.retain(|_, networks| !networks.is_empty());
    let mut open = Vec::from_iter(rules.into_keys());
    let policies = view.policies()?.into_iter();
    open.extend(policies.filter_map(|(prefix, set)| set.public?.then_some(prefix)));
    let mut names = Vec::new();
    for upstream in view.upstreams()? {
        if !upstream.settings.needs_login
            && upstream.settings.allow.is_empty()
            && open.iter().any(|prefix| overlaps(&upstream, prefix))
            && view.has_credentials_for(&upstream)?
        {
            names.push(upstream.name);
        }
    }
    Ok(names)
}

/// Returns the prefixes whose `min-age` concerns an upstream.
fn prefixes_with_min_age(view: &View) -> io::Result<Vec<String>> {
    let upstreams = view.upstreams()?;
    let mut policies = view.policies()?;
    policies.retain(|(prefix, set)| {
        set.min_age_hours > Some(0) && upstreams.iter().any(|upstream| overlaps(upstream, prefix))
    });
    Ok(policies.into_iter().map(|(prefix, _)| prefix).collect())
}

fn held_back_tags(view: &View) -> io::Result<Option<Condition>> {
    let describe = |(since_ms, tag): (u64, String)| {
        let since = timestamp::format_seconds(since_ms).unwrap_or_default();
        format!("{tag} (since {since})")
    };
    let tags = Vec::from_iter(view.held_back_tags()?.into_iter().map(describe));
    Ok(listed(&tags).map(|tags| {
        codes::TAGS_HELD_BACK.of_cluster(format!("min-age holds back newer images of {tags}"))
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::proto::state::v1::command::Body;
    use crate::state::machine::tests::replica::{COMMAND_VERSION, Replica, extension, is_done};
    use crate::state::machine::tests::replica::{name, pb};

    fn conditions(replica: &Replica) -> Vec<String> {
        let mut all = Vec::new();
        check(&replica.view(), &mut all).unwrap();
        Vec::from_iter(all.iter().map(|it| format!("{}: {}", it.code, it.message)))
    }

    fn set_policy(replica: &mut Replica, prefix: &str, set: pb::PolicyRecord) {
        replica.propose_ok(Body::SetPolicy(pb::SetPolicy {
            prefix: prefix.to_owned(),
            set: Some(set),
        }));
    }

    fn finalize(replica: &mut Replica) {
        let to = COMMAND_VERSION;
        replica.propose_ok(Body::RaiseVersion(pb::RaiseVersion { to }));
    }

    #[test]
    fn finalizing_requires_a_login_for_upstreams_with_credentials_and_no_allow() {
        let mut replica = Replica::with_version(18);
        for (name, user, allow) in [
            ("corp", "ann", None),
            ("hub", "", None),
            ("limited", "ann", Some("library/*".to_owned())),
        ] {
            let record = pb::UpstreamRecord {
                prefix: name.to_owned(),
                address: format!("https://{name}.example"),
                host: format!("{name}.example"),
                user: user.to_owned(),
                password: user.to_owned(),
                allow: Vec::from_iter(allow),
                ..Default::default()
            };
            replica.propose_ok(Body::PutUpstream(pb::PutUpstream {
                name: name.to_owned(),
                upstream: Some(record),
            }));
        }
        assert!(conditions(&replica).is_empty(), "no client is anonymous");
        let settings = pb::PolicyRecord {
            public: Some(true),
            min_age_hours: Some(72),
            ..Default::default()
        };
        set_policy(&mut replica, "*", settings);
        let found = conditions(&replica);
        assert!(found[0].contains("of upstream corp;"), "{found:?}");
        assert!(found[1].contains("min-age for *"), "{found:?}");
        let logins = |replica: &Replica| {
            let upstreams = replica.view().upstreams().unwrap();
            Vec::from_iter(upstreams.iter().map(|it| it.settings.needs_login))
        };
        assert_eq!(logins(&replica), [false; 3]);
        finalize(&mut replica);
        assert_eq!(logins(&replica), [true, false, false]);
        assert!(conditions(&replica).is_empty());
    }

    #[test]
    fn refuse_without_trust_closes_a_prefix_from_finalizing_on() {
        let mut replica = Replica::with_version(18);
        let refuse = crate::model::policy::Settings {
            unsigned: Some(crate::model::policy::Unsigned::Refuse),
            ..Default::default()
        };
        set_policy(&mut replica, "team", (&refuse).into());
        let checks_pulls = |replica: &Replica| replica.view().checks_pulls(&name("team/app"));
        assert!(!checks_pulls(&replica).unwrap());
        assert!(conditions(&replica)[0].starts_with("unsafe_until_finalized"));

        let rules = json!([{"prefix": "team", "issuer": "i", "identity": "i", "source_repository": "",
            "provenance": false, "roots_digest": "d"}, "{}"]);
        let signer = |it| extension(json!({"SetSigner": {"name": "ci", "signer": it}}));
        replica.propose_ok(signer(rules));
        assert!(conditions(&replica).is_empty());
        assert!(!is_done(&replica.propose(1, signer(json!(null)))));

        finalize(&mut replica);
        let sole = replica.view().prefixes_by_sole_signer().unwrap();
        assert_eq!(sole["ci"], ["team"]);
        replica.propose_ok(signer(json!(null)));
        assert!(checks_pulls(&replica).unwrap());
        assert!(conditions(&replica)[0].starts_with("no_trusted_signer: every pull from team "));
    }

    #[test]
    fn status_says_that_pulls_fail_while_no_prefix_can_serve_one() {
        use crate::model::policy::{Settings, Unsigned};
        use crate::model::service::Availability::{No, Yes};
        use crate::model::topology::NodeId;

        let mut replica = Replica::with_version(COMMAND_VERSION);
        for (prefix, unsigned, code, pulls) in [
            ("team", Unsigned::Refuse, "no_trusted_signer", Yes),
            ("*", Unsigned::Refuse, "nothing_trusted", No),
            ("open", Unsigned::Allow, "no_trusted_signer", Yes),
        ] {
            let settings = Settings {
                unsigned: Some(unsigned),
                ..Default::default()
            };
            set_policy(&mut replica, prefix, (&settings).into());
            let mut inputs = crate::health::tests::three_regions(&[1, 2, 3]);
            inputs.is_for_admin = false;
            check(&replica.view(), &mut inputs.stored_conditions).unwrap();
            let verdict = inputs.verdict();
            assert_eq!(verdict.conditions[0].code, code);
            assert_eq!(inputs.service(&verdict.conditions, NodeId(2)).pulls, pulls);
            assert_eq!(verdict.status.warnings.len(), usize::from(pulls == No));
        }
    }
}
