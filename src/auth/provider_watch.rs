//! Reports the identity providers that cannot sign users in from this node.
//!
//! A failed login only raises a suspicion, because a client may have provoked it. The node then tests
//! the provider itself, until the test passes or the provider is removed.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;

use crate::auth::state::Login;
use crate::model::access::{Provider, ProviderName};
use crate::model::conditions::codes;
use crate::util::loops::Loop;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A failing provider is tested twice a minute.
const TESTS_PER_MINUTE: u32 = 2;

/// When each suspected provider was last tested, and the error if that test failed.
type Tests = BTreeMap<ProviderName, (Instant, Option<String>)>;

impl Login {
    pub(crate) fn start_watching_providers(&self) {
        let watch = Loop::restarting(&self.inner.tasks, "identity-providers");
        let state = (self.clone(), Tests::new());
        watch.every(POLL_INTERVAL, state, |(login, tests)| {
            login.check_providers(tests).boxed()
        });
    }

    async fn check_providers(&self, tests: &mut Tests) -> anyhow::Result<()> {
        let interval = self.inner.metadata.tuning().status_minute / TESTS_PER_MINUTE;
        let (mut earlier, mut errors) = (std::mem::take(tests), Vec::new());
        for provider in self.view().providers()? {
            let last = earlier.remove(&provider.name);
            let was_failing = last.as_ref().is_some_and(|(_, error)| error.is_some());
            if !was_failing && !self.is_suspected(&provider) {
                continue;
            }
            let test = match last {
                Some(last) if last.0.elapsed() < interval => last,
                _ => {
                    let error = self.diagnose_provider(&provider).await.err();
                    (Instant::now(), error)
                }
            };
            errors.extend(test.1.iter().map(|it| format!("{}: {it}", provider.name)));
            tests.insert(provider.name, test);
        }
        let metadata = &self.inner.metadata;
        let warning = (!errors.is_empty()).then(|| {
            format!(
                "region {} cannot use an identity provider, so new users cannot log in there ({}); \
                 run `roadstead sso test` for it",
                metadata.identity().region(),
                errors.join("; ")
            )
        });
        metadata
            .findings()
            .set_notice(codes::PROVIDER_UNREACHABLE, warning);
        Ok(())
    }

    /// Returns whether the latest request of a login to `provider` has failed.
    fn is_suspected(&self, provider: &Provider) -> bool {
        match provider.settings.ldap {
            Some(_) => self.inner.ldap_outages.is_down(&provider.name),
            None => self.inner.issuers.is_unreachable(&provider.settings.issuer),
        }
    }
}
