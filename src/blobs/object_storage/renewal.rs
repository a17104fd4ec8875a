//! Renews a bucket's temporary credentials in the background, while requests use the valid ones.
//!
//! object_store renews a token in its last 5 minutes (4 on Google). Every request then waits for the
//! token service, and fails with it. The library does not expose the expiry, but its cache implies
//! a lower bound: except right after a fetch, it returns the same `Arc` only while the token has
//! more than those minutes left.
//!
//! A provider that responds immediately, such as that of a static key, never causes a task.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use object_store::CredentialProvider;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::blobs::object_storage::store_error::{StoreError, classify};
use crate::util::locks::Locked;

/// The age from which a cached token is known to have the library's minimum lifetime left. For
/// 100 ms after a fetch, the library also returns a token that is about to expire.
const MIN_CACHED_AGE: Duration = Duration::from_secs(1);
/// How long such a token may be used. The rest of the minimum lifetime covers retries and clock skew.
const KNOWN_LIFETIME: Duration = Duration::from_secs(3 * 60);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(12);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;
type Lookup<'a, T> = BoxFuture<'a, object_store::Result<Arc<T>>>;

/// Returns a provider that waits for `source` only if no token is known to be valid.
pub(super) fn in_background<T: Send + Sync + 'static>(source: &Provider<T>) -> Provider<T> {
    Arc::new(BackgroundRenewal {
        source: source.clone(),
        state: Mutex::new(State {
            latest: None,
            valid: None,
            renewal: JoinSet::new(),
        }),
    })
}

struct BackgroundRenewal<T> {
    source: Provider<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    /// The token that the source returned last, and when it first returned it.
    latest: Option<(Arc<T>, Instant)>,
    /// A token, and the time until which it is known to be valid.
    valid: Option<(Arc<T>, Instant)>,
    /// At most one task, which is aborted when the client is dropped.
    renewal: JoinSet<()>,
}

impl<T> State<T> {
    /// Records that the source returned `token` for a call that started at `requested`.
    fn record(&mut self, token: &Arc<T>, requested: Instant) {
        match &self.latest {
            Some((latest, since)) if Arc::ptr_eq(latest, token) => {
                if requested >= *since + MIN_CACHED_AGE {
                    self.valid = Some((token.clone(), requested + KNOWN_LIFETIME));
                }
            }
            _ => self.latest = Some((token.clone(), Instant::now())),
        }
    }
}

impl<T: Send + Sync + 'static> BackgroundRenewal<T> {
    /// Returns a token without waiting, or None if none is known to be valid. Starts a renewal if
    /// one is due.
    fn valid_token(&self) -> Option<Arc<T>> {
        let mut state = self.state.locked();
        let now = Instant::now();
        let (valid, _) = state.valid.clone().filter(|(_, until)| now < *until)?;
        state.renewal.try_join_next();
        if !state.renewal.is_empty() {
            return Some(valid);
        }
        let source = self.source.clone();
        let mut lookup: Lookup<'static, T> = Box::pin(async move { source.get_credential().await });
        match lookup.as_mut().now_or_never() {
            Some(Ok(token)) => {
                state.record(&token, now);
                return Some(token);
            }
            Some(Err(error)) => lookup = Box::pin(std::future::ready(Err(error))),
            None => {}
        }
        state.renewal.spawn(renew(lookup));
        Some(valid)
    }
}

/// Completes `lookup`, which leaves the new token in the source's cache. After a failure, it delays
/// the next attempt by returning late.
async fn renew<T>(lookup: Lookup<'static, T>) {
    let reason = match tokio::time::timeout(RENEWAL_TIMEOUT, lookup).await {
        Ok(Ok(_)) => return,
        Ok(Err(error)) => {
            let error = classify(&error);
            StoreError::of(&error).map_or_else(|| error.to_string(), |error| error.message.clone())
        }
        Err(_) => "the token service did not respond in time".to_owned(),
    };
    tracing::warn!(%reason, "failed to renew the bucket's credentials; using the current ones, which expire within minutes");
    tokio::time::sleep(RETRY_INTERVAL).await;
}

// The tokens are secret.
impl<T> fmt::Debug for BackgroundRenewal<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackgroundRenewal").finish_non_exhaustive()
    }
}

impl<T: Send + Sync + 'static> CredentialProvider for BackgroundRenewal<T> {
    type Credential = T;

    // This is the signature that `async_trait` generates.
    fn get_credential<'a, 'future>(&'a self) -> Lookup<'future, T>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            if let Some(token) = self.valid_token() {
                return Ok(token);
            }
            let requested = Instant::now();
            let token = self.source.get_credential().await?;
            self.state.locked().record(&token, requested);
            Ok(token)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: Duration = Duration::from_secs(3600);
    const MIN_TTL: Duration = Duration::from_secs(4 * 60);
    const FETCH_BACKOFF: Duration = Duration::from_millis(100);

    #[derive(Clone, Copy, Debug)]
    enum Service {
        /// Responds after a second, with a token of this lifetime.
        Issues(Duration),
        Refuses,
        Silent,
    }

    #[derive(Debug)]
    struct Token {
        fetched: Instant,
        expiry: Instant,
    }

    /// Caches tokens by the rules of object_store, but on Tokio's clock.
    #[derive(Debug)]
    struct Source {
        service: Mutex<Service>,
        cached: tokio::sync::Mutex<Option<Arc<Token>>>,
        fetches: AtomicU32,
    }

    impl CredentialProvider for Source {
        type Credential = Token;

        fn get_credential<'a, 'future>(&'a self) -> Lookup<'future, Token>
        where
            'a: 'future,
            Self: 'future,
        {
            Box::pin(async move {
                let mut cached = self.cached.lock().await;
                let now = Instant::now();
                if let Some(token) = cached.clone()
                    && (now + MIN_TTL < token.expiry || now < token.fetched + FETCH_BACKOFF)
                {
                    return Ok(token);
                }
                self.fetches.fetch_add(1, Ordering::Relaxed);
                let service = *self.service.locked();
                let lifetime = match service {
                    Service::Issues(lifetime) => lifetime,
                    Service::Silent => std::future::pending().await,
                    Service::Refuses => {
                        return Err(object_store::Error::Generic {
                            store: "test",
                            source: "refused".into(),
                        });
                    }
                };
                tokio::time::sleep(SECOND).await;
                let fetched = Instant::now();
                let expiry = fetched + lifetime;
                Ok(cached.insert(Arc::new(Token { fetched, expiry })).clone())
            })
        }
    }

    fn provider_of(service: Service) -> (Arc<Source>, Provider<Token>) {
        let source = Arc::new(Source {
            service: Mutex::new(service),
            cached: tokio::sync::Mutex::new(None),
            fetches: AtomicU32::new(0),
        });
        let provider: Provider<Token> = source.clone();
        (source, in_background(&provider))
    }

    /// Returns the provider's token, and fails if that needs a wait.
    fn immediate(provider: &Provider<Token>) -> Arc<Token> {
        let result = provider.get_credential().now_or_never();
        result.expect("the request waited").unwrap()
    }

    /// Advances the clock by a second, and lets the renewal run before and after that.
    async fn tick() {
        tokio::task::yield_now().await;
        advance(SECOND).await;
        tokio::task::yield_now().await;
    }

    /// Returns a provider whose token was last used a second ago and is now due for renewal by
    /// `service`.
    async fn due_for_renewal(service: Service) -> (Arc<Source>, Provider<Token>, Arc<Token>) {
        let (source, provider) = provider_of(Service::Issues(HOUR));
        let token = provider.get_credential().await.unwrap();
        advance(HOUR - MIN_TTL - SECOND).await;
        immediate(&provider);
        advance(SECOND).await;
        *source.service.locked() = service;
        assert_eq!(source.fetches.swap(0, Ordering::Relaxed), 1);
        (source, provider, token)
    }

    #[tokio::test(start_paused = true)]
    async fn requests_use_the_valid_token_during_one_renewal() {
        let (source, provider, old) = due_for_renewal(Service::Issues(HOUR)).await;
        for _ in 0..10 {
            assert!(Arc::ptr_eq(&immediate(&provider), &old));
        }
        for _ in 0..3 {
            tick().await;
        }
        assert!(immediate(&provider).expiry > old.expiry);
        assert_eq!(source.fetches.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_renewal_is_retried_after_a_delay_and_fails_no_request() {
        for (service, attempts) in [(Service::Refuses, 9..=12), (Service::Silent, 3..=4)] {
            let (source, provider, old) = due_for_renewal(service).await;
            for _ in 0..60 {
                assert!(Arc::ptr_eq(&immediate(&provider), &old));
                tick().await;
            }
            let fetches = source.fetches.load(Ordering::Relaxed);
            assert!(attempts.contains(&fetches), "{service:?}: {fetches}");

            *source.service.locked() = Service::Issues(HOUR);
            for _ in 0..30 {
                immediate(&provider);
                tick().await;
            }
            assert!(immediate(&provider).expiry > old.expiry, "{service:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_get_the_error_of_the_renewal_before_the_token_expires() {
        let (_, provider, old) = due_for_renewal(Service::Refuses).await;
        advance(KNOWN_LIFETIME - 2 * SECOND).await;
        assert!(Arc::ptr_eq(&immediate(&provider), &old));
        advance(SECOND).await;
        let error = provider.get_credential().await.unwrap_err();
        assert!(error.to_string().contains("refused"), "{error}");
        assert!(Instant::now() < old.expiry);
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_that_was_issued_shortly_before_its_expiry_is_not_reused() {
        let (source, provider) = provider_of(Service::Issues(10 * SECOND));
        let token = provider.get_credential().await.unwrap();
        advance(FETCH_BACKOFF / 2).await;
        assert!(Arc::ptr_eq(&immediate(&provider), &token));
        *source.service.locked() = Service::Refuses;
        advance(10 * SECOND).await;
        assert!(provider.get_credential().await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn dropping_the_provider_ends_its_renewal() {
        let (source, provider, _) = due_for_renewal(Service::Silent).await;
        immediate(&provider);
        tick().await;
        assert!(source.cached.try_lock().is_err());
        drop(provider);
        tick().await;
        assert_eq!(Arc::strong_count(&source), 1);
    }
}
