//! Tests an upstream with the steps of a pull: the login, a manifest, and one byte of a layer.
//!
//! Nothing is cached. A step passes only if the upstream has served it during this test.

use crate::model::oci::{ImageName, Manifest, Reference};
use crate::model::upstream::{StepResult, TestStep, Upstream, owner};
use crate::net::probe::{Cause, Probe, Step};
use crate::net::remote::{LoginUse, Remote, RemoteError};
use crate::registry::error::Error;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, parse};
use crate::registry::upstream::store::child_manifests;
use crate::state::Provenance;

/// The number of cached images to try, because the upstream may have deleted some.
const MAX_CANDIDATES: usize = 3;
/// The number of repositories, and of tags in each, among which the candidates are searched.
const MAX_SEARCHED: usize = 1000;
/// The number of manifests to download in search of a layer.
const MAX_MANIFESTS: usize = 4;

/// The result of a step, and its detail.
type Verdict = (StepResult, String);

fn failed(error: impl ToString) -> Verdict {
    (StepResult::Failed, error.to_string())
}

fn not_tested(reason: impl ToString) -> Verdict {
    (StepResult::NotTested, reason.to_string())
}

impl UpstreamCache {
    /// Tests a pull of `image`, or else of a cached image. Ignores any current backoff.
    pub async fn test_pull(
        &self,
        upstream: &Upstream,
        image: Option<ImageName>,
    ) -> Result<Vec<TestStep>, Error> {
        let remote = self
            .client_for(upstream)
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        let connection = Probe::new(&remote).log_in().await;
        // Some registries deny `/v2/` to anonymous clients, and still serve public images.
        let is_anonymous_denial = remote.login_use().is_none()
            && connection.as_ref().is_err_and(|failure| {
                matches!(failure.cause, Cause::Remote(RemoteError::Refused(..)))
            });
        let [manifest, layer] = if connection.is_ok() || is_anonymous_denial {
            self.test_images(upstream, image).await?
        } else {
            [(); 2].map(|()| not_tested("the login failed"))
        };
        let login = match connection {
            Err(_) if is_anonymous_denial && manifest.0 == StepResult::Passed => {
                login_verdict(&remote)
            }
            Err(error) => failed(error),
            Ok(()) => login_verdict(&remote),
        };
        let steps = [
            (Step::LogIn, login),
            (Step::Manifest, manifest),
            (Step::Layer, layer),
        ];
        let step = |(step, (result, detail)): (Step, Verdict)| TestStep {
            step: step.name().to_owned(),
            result,
            detail,
        };
        Ok(steps.map(step).into())
    }

    /// Returns the verdicts of the manifest and of the layer.
    async fn test_images(
        &self,
        upstream: &Upstream,
        image: Option<ImageName>,
    ) -> Result<[Verdict; 2], Error> {
        let is_given = image.is_some();
        let candidates = match image {
            Some(image) => vec![image],
            None => self.cached_candidates(upstream)?,
        };
        let mut reason = "no image is cached yet";
        for image in candidates {
            let origin = self
                .origin_of(&image.repository)?
                .ok_or(Error::RepositoryUnknown)?;
            let separator = if let Reference::Tag(_) = image.reference {
                ':'
            } else {
                '@'
            };
            let name = format!(
                "{}/{}{separator}{}",
                upstream.settings.host, origin.remote_name, image.reference
            );
            let fetched = match origin.check_allowed() {
                Ok(()) => origin.manifest(&image.reference.to_string()).await,
                Err(error) => Err(error),
            };
            let error = match fetched.and_then(|fetched| parse(&origin, &fetched)) {
                Ok(manifest) => {
                    return Ok([
                        (StepResult::Passed, name),
                        test_layer(&origin, manifest).await,
                    ]);
                }
                Err(Error::ManifestUnknown) if !is_given => {
                    reason = "the upstream no longer has the cached images that were tried";
                    continue;
                }
                Err(Error::ManifestUnknown) => format!("{name} does not exist"),
                Err(error) => format!("{name}: {error}"),
            };
            return Ok([failed(error), not_tested("the manifest failed")]);
        }
        let hint = format!(
            "{reason}; name one: roadstead upstream test {} IMAGE",
            upstream.name
        );
        Ok([not_tested(hint), not_tested("there is no image to test")])
    }

    /// Returns some cached tags that the upstream had at their last check, one per repository.
    fn cached_candidates(&self, upstream: &Upstream) -> Result<Vec<ImageName>, Error> {
        let (view, upstreams, mut found) = (self.node.view(), self.list(), Vec::new());
        let start = (!upstream.prefix.is_empty()).then(|| format!("{}/", upstream.prefix));
        for name in view.repositories(start.as_deref(), MAX_SEARCHED)? {
            let Ok(repository) = name.parse() else {
                continue;
            };
            let is_allowed = owner(&upstreams, &repository)
                .is_some_and(|it| it.name == upstream.name)
                && upstream
                    .source_of(&repository)
                    .is_some_and(|it| upstream.allows(&it));
            if !is_allowed || found.len() == MAX_CANDIDATES {
                continue;
            }
            for tag in view
                .tags(&repository, None, MAX_SEARCHED)?
                .iter()
                .flat_map(|it| it.parse())
            {
                let record = view.tag_record(&repository, &tag)?;
                if record
                    .is_some_and(|it| !it.gone && Provenance::of_tag(&it) != Provenance::Pushed)
                {
                    let reference = Reference::Tag(tag);
                    found.push(ImageName {
                        repository,
                        reference,
                    });
                    break;
                }
            }
        }
        Ok(found)
    }
}

/// Evaluates the login after all requests have succeeded or were sent.
fn login_verdict(remote: &Remote) -> Verdict {
    let name = remote.name();
    match remote.login_use() {
        None => not_tested(format!(
            "{name} responds, and no credentials are configured"
        )),
        Some(LoginUse::Unused) => not_tested(format!(
            "{name} responds, but did not request the credentials"
        )),
        Some(LoginUse::Sent) => match remote.login_error() {
            Some(error) => failed(error),
            None => (
                StepResult::Passed,
                format!("{name} accepts the credentials"),
            ),
        },
        Some(withheld) => failed(format!(
            "{name}: {}",
            withheld.explanation().unwrap_or_default()
        )),
    }
}

/// Reads one byte of a layer of `manifest`, or of the first platform of it that the upstream has.
async fn test_layer(origin: &Origin, mut manifest: Manifest) -> Verdict {
    let mut children = Vec::new();
    for _ in 0..MAX_MANIFESTS {
        let layer = manifest
            .layers
            .iter()
            .find(|it| it.size > 0 && !it.is_foreign());
        if let Some(digest) = layer.map(|it| it.digest.to_string()) {
            let probe = Probe::new(&origin.remote);
            return match probe.layer(&origin.remote_name, &digest).await {
                Ok(()) => (StepResult::Passed, format!("read one byte of {digest}")),
                Err(error) => failed(format!("{digest}: {error}")),
            };
        }
        children.extend(child_manifests(&manifest).into_iter().rev());
        let Some(child) = children.pop() else { break };
        match origin
            .manifest(&child.to_string())
            .await
            .and_then(|it| parse(origin, &it))
        {
            Ok(child) => manifest = child,
            Err(Error::ManifestUnknown) => manifest.children.clear(),
            Err(error) => return failed(format!("platform {child}: {error}")),
        }
    }
    not_tested("found no layer in the image")
}
