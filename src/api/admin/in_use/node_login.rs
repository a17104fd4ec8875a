//! Judges the tokens with which the nodes of a Kubernetes cluster log in to the mirror.

use std::io;

use crate::model::access::Pattern;
use crate::model::consumer::{MAX_TEXT_CHARS, NodeSetup};
use crate::model::node_survey::NodeLogin;
use crate::model::policy::Prefix;
use crate::state::View;

/// Prepares the state of the tokens in `setup` for storage, and adds the problem that only the
/// registry can see.
pub fn complete(view: &View, setup: &mut NodeSetup, has_accounts: bool) -> io::Result<()> {
    let Some(survey) = &mut setup.survey else {
        return Ok(());
    };
    // Without accounts, the tokens make no difference.
    if !has_accounts {
        survey.login = None;
    }
    let Some(login) = &mut survey.login else {
        return Ok(());
    };
    for host in &setup.mirrors {
        if login.problem.is_none() {
            login.problem = missing_grant(view, login, host)?;
        }
    }
    login.problem = login
        .problem
        .take()
        .map(|it| format!("{it:.MAX_TEXT_CHARS$}"));
    Ok(())
}

/// Describes why a region that accepts the token gives the nodes nothing from the cache of `host`.
fn missing_grant(view: &View, login: &NodeLogin, host: &str) -> io::Result<Option<String>> {
    let upstreams = view.upstreams()?;
    let upstream = upstreams.iter().find(|it| it.serves_host(host));
    let Some((upstream, Ok(root))) = upstream.map(|it| (it, it.prefix.parse())) else {
        return Ok(None);
    };
    let is_anonymous = view.policy(&Prefix::from(&root))?.public.value
        || view.anonymous_from(&upstream.prefix)?.1.is_some();
    let cache = Pattern::Under(root);
    let overlaps = |text: &String| {
        let pattern = text.parse::<Pattern>();
        pattern.is_ok_and(|it| it.covers(&cache) || cache.covers(&it))
    };
    let is_granted = login.patterns.values().all(|all| all.iter().any(overlaps));
    Ok((!is_anonymous && !is_granted).then(|| {
        format!(
            "has no permission on the cache of {host}; grant its CI identity '{cache}:pull-cached'"
        )
    }))
}
