//! Pull admission: decides whether a caller may read a manifest under the repository's policies.
//!
//! There are two rules. The signature rule (policies `signed-by` and `unsigned`) requires a
//! trusted signature. The vulnerability rule (`findings` and `excepted`) limits the
//! severity of the vulnerabilities that scans found. Both are evaluated and the strictest result
//! wins. A missing scan result or an unavailable input never counts in an image's favor.

use crate::model::oci::Kind;
use crate::model::policy::effective::Effective;
use crate::model::policy::signers::{Signers, Unsigned};
use crate::model::policy::vulnerabilities::{Blocking, Severity, blocking};
use crate::model::proto::state::v1 as pb;

/// The product name in the `User-Agent` of Roadstead's CLI. Nodes use a different name.
pub(crate) const CLI_PRODUCT: &str = "roadstead-cli";

/// The product names of [`Client::Other`]. Podman calls itself `containers`.
const DEPLOYERS: [&str; 13] = [
    "",
    "apptainer",
    "containerd",
    "containers",
    "cri-o",
    "docker",
    "flux",
    "libpod",
    "nerdctl",
    "podman",
    "roadstead",
    "singularity",
    "singularity-ce",
];

/// The decision for one manifest read. A message lists the objections of all rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    Allow,
    Warn(String),
    Deny(String),
}

/// The program that a request claims to come from. The claim shows intent, but proves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Client {
    /// cosign, Notation or oras.
    Signer,
    /// crane or regctl.
    DigestResolver,
    Helm,
    Skopeo,
    RoadsteadCli,
    /// Any other named program that is not known to deploy images.
    Tool,
    /// A runtime, a deployment controller, another registry, or a client without a name.
    #[default]
    Other,
}

impl Client {
    pub(crate) fn from_user_agent(user_agent: &str) -> Client {
        match user_agent.split(['/', ' ']).next().unwrap_or_default() {
            "cosign" | "notation" | "oras" => Client::Signer,
            "crane" | "regclient" => Client::DigestResolver,
            "Helm" => Client::Helm,
            "skopeo" => Client::Skopeo,
            CLI_PRODUCT => Client::RoadsteadCli,
            name if DEPLOYERS.contains(&name.to_ascii_lowercase().as_str()) => Client::Other,
            _ => Client::Tool,
        }
    }
}

/// The reason why a caller may read a blocked manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exemption {
    Scanner,
    InScannersPolicy,
    Signing,
    Administration,
    DigestLookup,
    ChartPush,
    OwnPush,
}

impl Exemption {
    pub fn as_str(self) -> &'static str {
        match self {
            Exemption::Scanner => "registered scanner",
            Exemption::InScannersPolicy => "account in the scanners policy",
            Exemption::Signing => "signing client",
            Exemption::Administration => "administrator's export or deletion",
            Exemption::DigestLookup => "digest lookup",
            Exemption::ChartPush => "chart push",
            Exemption::OwnPush => "own recent push",
        }
    }
}

/// The sender of a manifest read, in relation to the repository. The default has no exemption.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Caller {
    /// The registry runs without accounts.
    pub is_unauthenticated: bool,
    pub is_scanner: bool,
    /// The `scanners` policy lists the account, and a registry administrator issued it.
    pub is_in_scanners_policy: bool,
    /// The account may push, whatever the scope of its token.
    pub may_push: bool,
    pub is_admin: bool,
    /// The client requested a token for pushing, so it is not deploying the image.
    pub has_push_token: bool,
    pub has_delete_token: bool,
    pub client: Client,
    pub is_head: bool,
    /// The account has pushed this manifest within the last hour.
    pub has_just_pushed: bool,
}

impl Caller {
    /// Returns the reason why this caller may read a blocked manifest, if there is one.
    pub fn exemption(&self) -> Option<Exemption> {
        let administers = match self.client {
            Client::RoadsteadCli | Client::Signer => true,
            // Only the token's scope distinguishes `skopeo delete` from `skopeo copy`.
            Client::Skopeo => self.has_delete_token,
            Client::DigestResolver | Client::Helm | Client::Tool | Client::Other => false,
        };
        // Helm and skopeo deploy too, the latter for bootable containers.
        let is_build_tool = matches!(self.client, Client::DigestResolver | Client::Tool);
        // Push clients check what a tag points to before they overwrite it.
        let resolves_digest = self.is_head && (is_build_tool || self.has_push_token);
        // Helm checks for the chart with a pull token, pushes it by digest, and reads it back with
        // a push token to tag it.
        let pushes_chart = self.client == Client::Helm && (self.is_head || self.has_push_token);
        if self.is_scanner {
            Some(Exemption::Scanner)
        } else if self.is_in_scanners_policy {
            Some(Exemption::InScannersPolicy)
        } else if self.may_push && self.client == Client::Signer {
            Some(Exemption::Signing)
        } else if self.is_admin && administers {
            Some(Exemption::Administration)
        } else if (self.may_push || self.is_admin) && resolves_digest {
            Some(Exemption::DigestLookup)
        } else if self.may_push && pushes_chart {
            Some(Exemption::ChartPush)
        } else if self.may_push && is_build_tool && self.has_just_pushed {
            Some(Exemption::OwnPush)
        } else {
            None
        }
    }
}

/// The state of one scanner's work on an image.
#[derive(Clone, Debug)]
pub(crate) enum Scan {
    Pending,
    Failed { scanner: String, reason: String },
    Done(pb::FindingsRecord),
}

/// What is known about the requested manifest: its kind, signature and scan results. An `Err` gives
/// the reason why that input is currently unavailable.
#[derive(Clone, Debug)]
pub(crate) struct ManifestEvidence {
    /// `REPOSITORY@DIGEST`.
    pub image: String,
    pub kind: Result<Kind, String>,
    pub is_signed: Result<bool, String>,
    /// Present if keyless signers apply, or if a signature is required and nobody is trusted: why the
    /// image's signatures are rejected. It may be empty if the image has none.
    pub keyless_rejection: Option<String>,
    /// The runnable format of an artifact.
    pub format: Result<Option<&'static str>, String>,
    /// One entry for each scanner that covers the repository, except new scanners that are still
    /// catching up.
    pub scans: Vec<Scan>,
    pub now_ms: u64,
}

/// The consequence of an objection, from least to most strict.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Warn,
    Unavailable,
    Deny,
}

/// One rule's reason for warning about a read or blocking it.
struct Objection {
    effect: Effect,
    /// The rest of a sentence that starts with the image's name.
    reason: String,
}

// `Effective` is a repository's policy after inheritance. Each field has a `value`, and in `from`
// the repository prefix that set it.
impl Effective {
    /// Returns whether pulls need a signature by a key, if there is no keyless signer.
    fn checks_signatures(&self) -> bool {
        self.unsigned.value != Unsigned::Allow && self.signers.value != Signers::Anyone
    }
}

/// Evaluates both rules and returns the strictest outcome. Fails if the outcome depends on an
/// unavailable input.
pub(crate) fn evaluate(
    policy: &Effective,
    caller: &Caller,
    evidence: &ManifestEvidence,
) -> Result<Admission, String> {
    let mut objections = vulnerability_objections(policy, caller, evidence);
    objections.extend(signature_objection(policy, evidence));
    objections.sort_by_key(|objection| std::cmp::Reverse(objection.effect));
    let Some(strictest) = objections.first() else {
        return Ok(Admission::Allow);
    };
    let mut reasons: Vec<&str> = objections
        .iter()
        .map(|objection| objection.reason.as_str())
        .collect();
    reasons.dedup();
    let message = format!("{} {}", evidence.image, reasons.join(". It also "));
    match strictest.effect {
        _ if caller.exemption().is_some() => Ok(Admission::Warn(message)),
        Effect::Warn => Ok(Admission::Warn(message)),
        Effect::Unavailable => Err(message),
        Effect::Deny => Ok(Admission::Deny(message)),
    }
}

fn signature_objection(policy: &Effective, evidence: &ManifestEvidence) -> Option<Objection> {
    if !policy.checks_signatures() && evidence.keyless_rejection.is_none() {
        return None;
    }
    let prefix = policy.unsigned.from.as_deref().unwrap_or_default();
    let source = format!("(policy unsigned for {prefix})");
    let (effect, reason) = match (&evidence.kind, &evidence.is_signed) {
        (Ok(Kind::Invalid), _) => (Effect::Deny, format!("has an invalid manifest {source}")),
        (Ok(Kind::Attachment), _) | (_, Ok(true)) => return None,
        (Err(cause), _) | (_, Err(cause)) => (
            Effect::Unavailable,
            format!("cannot be checked for a signature {source}: {cause}"),
        ),
        (Ok(_), Ok(false)) => (
            Effect::Deny,
            match evidence.keyless_rejection.as_deref() {
                None => format!(
                    "is not signed by a key listed in the `signed-by` policy {source}; sign it with cosign, and pull again"
                ),
                Some("") => format!(
                    "is not signed by a trusted key or signer {source}; sign it with cosign, and pull again"
                ),
                Some(reason) => format!("has no trusted signature {source}: {reason}"),
            },
        ),
    };
    let effect = match policy.unsigned.value {
        Unsigned::Refuse => effect,
        Unsigned::Warn | Unsigned::Allow => Effect::Warn,
    };
    Some(Objection { effect, reason })
}

fn vulnerability_objections(
    policy: &Effective,
    caller: &Caller,
    evidence: &ManifestEvidence,
) -> Vec<Objection> {
    // `value.from` is the lowest severity that violates the policy.
    let Some(threshold) = policy.findings.value.from else {
        return Vec::new();
    };
    let prefix = policy.findings.from.as_deref().unwrap_or_default();
    let source = format!("(policy findings for {prefix})");
    let objection = |effect, reason| Objection {
        effect: if policy.findings.value.only_warns {
            Effect::Warn
        } else {
            effect
        },
        reason,
    };
    // Without accounts, a scanner that sends no user name looks like any other client.
    let unscanned = if caller.is_unauthenticated {
        Effect::Warn
    } else {
        Effect::Deny
    };
    let unreadable = |cause: &str| {
        (
            Effect::Unavailable,
            format!("cannot be checked for runnable content {source}: {cause}"),
        )
    };
    let check_scan = |scan: &Scan| match scan {
        Scan::Pending => Some(objection(
            unscanned,
            format!(
                "has not been scanned yet {source}; run `roadstead scanner list` to check the \
                 scanners"
            ),
        )),
        Scan::Failed { scanner, reason } => Some(objection(
            unscanned,
            format!("could not be scanned by {scanner} {source}: {reason}"),
        )),
        Scan::Done(result) => blocking(result, threshold, &policy.excepted.value, evidence.now_ms)
            .map(|result| objection(Effect::Deny, format!("{} {source}", describe(&result)))),
    };
    let (effect, reason) = match &evidence.kind {
        Ok(Kind::Index | Kind::Attachment | Kind::Artifact) => match &evidence.format {
            Ok(Some(name)) if !policy.excepted.value.has(name, evidence.now_ms) => (
                Effect::Deny,
                format!(
                    "has the runnable format {name}, which no scanner reads {source}; to allow it, add {name}:YYYY-MM-DD to the `excepted` policy"
                ),
            ),
            Ok(_) => return Vec::new(),
            Err(cause) => unreadable(cause),
        },
        Ok(Kind::Image) if evidence.scans.is_empty() => (
            unscanned,
            format!(
                "has not been scanned yet, and no scanner covers the repository {source}; add one \
                 with `roadstead scanner add`"
            ),
        ),
        Ok(Kind::Image) => return evidence.scans.iter().filter_map(check_scan).collect(),
        Ok(Kind::Disguised) => (
            Effect::Deny,
            format!(
                "may hold a runnable image in a form that cannot be scanned {source}; push it as \
                 an ordinary container image"
            ),
        ),
        Ok(Kind::Invalid) => (Effect::Deny, format!("has an invalid manifest {source}")),
        Err(cause) => unreadable(cause),
    };
    vec![objection(effect, reason)]
}

/// Describes the worst blocking vulnerability, as the reason of an [`Objection`].
fn describe(Blocking { worst, count }: &Blocking) -> String {
    let severity = Severity::ALL.get(worst.severity as usize).copied();
    let severity = severity.unwrap_or_default().as_str();
    let location = match (worst.package.as_str(), worst.fixed.as_str()) {
        ("", _) => String::new(),
        (package, "") => format!(" in {package} {}, no fix available", worst.version),
        (package, fixed) => format!(" in {package} {}, fixed in {fixed}", worst.version),
    };
    let others = match count {
        0 | 1 => String::new(),
        count => format!(", and {} more", count - 1),
    };
    format!("is affected by {} ({severity}){location}{others}", worst.id)
}
