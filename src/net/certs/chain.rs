//! Validates the dates, names and issuers of a certificate chain, for reloads, the status, the
//! metrics and the check commands.
//!
//! A node does not know which roots its clients trust. A problem is therefore a *fault* only if
//! every client would reject the chain. Any other problem is a warning.

use std::time::SystemTime;

use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::oid_registry::OID_PKIX_AUTHORITY_INFO_ACCESS;

use crate::model::expiry::Lifetime;
use crate::model::proto::peer::v1::CertificateStatus;
use crate::net::certs::leaf::Report;

/// The host names under which clients reach a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientNames {
    hosts: Vec<String>,
    /// A proxy may present its own certificate for the names.
    is_behind_proxy: bool,
}

impl ClientNames {
    pub fn new(urls: &[String], is_behind_proxy: bool) -> ClientNames {
        let host = |url: &String| {
            Some(
                reqwest::Url::parse(url)
                    .ok()?
                    .host_str()?
                    .replace(['[', ']'], ""),
            )
        };
        ClientNames {
            hosts: urls.iter().filter_map(host).collect(),
            is_behind_proxy,
        }
    }
}

/// A certificate, and the path of issuers that its file provides.
pub(crate) struct Chain {
    der: CertificateDer<'static>,
    pub leaf: Report,
    issuers: Vec<Report>,
    /// Whether the file has a certificate that is outside the path, and had not expired when the
    /// leaf was issued. It was probably meant to be the issuer.
    has_stray: bool,
}

fn lifetime(report: &Report) -> Lifetime {
    let ms = |time: SystemTime| {
        time.duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs()
            * 1000
    };
    Lifetime::new(ms(report.not_before), ms(report.not_after))
}

/// Returns the lifetime of the last certificate to expire in a PEM bundle.
pub(crate) fn bundle_lifetime(pem: &str) -> Option<Lifetime> {
    let bundle = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok);
    bundle
        .filter_map(|der| Report::parse(&der))
        .map(|it| lifetime(&it))
        .max_by_key(|it| it.end_ms)
}

impl Chain {
    /// Returns `None` if the first certificate is malformed. Certificates outside its path are ignored.
    pub fn parse(certificates: &[CertificateDer<'static>]) -> Option<Chain> {
        let (der, rest) = certificates.split_first()?;
        let leaf = Report::parse(der)?;
        let mut rest = Vec::from_iter(rest.iter().filter_map(|der| Report::parse(der)));
        // Among several certificates of one issuer, the search below picks the last to expire.
        rest.sort_by_key(|it| it.not_after);
        let mut issuers: Vec<Report> = Vec::new();
        while let child = issuers.last().unwrap_or(&leaf)
            && child.issuer != child.subject
            && let Some(found) = rest.iter().rposition(|it| it.subject == child.issuer)
        {
            issuers.push(rest.remove(found));
        }
        Some(Chain {
            has_stray: rest.iter().any(|it| it.not_after > leaf.not_before),
            der: der.clone(),
            leaf,
            issuers,
        })
    }

    /// Returns the CA that issued the leaf, unless it is a root. A CA certificate that expired
    /// before the leaf was issued is ignored, because it is an old cross-certificate that clients
    /// do not need.
    fn intermediate(&self) -> Option<&Report> {
        self.issuers
            .first()
            .filter(|it| it.subject != it.issuer && it.not_after > self.leaf.not_before)
    }

    /// Returns the period in which both the certificate and its issuing CA are valid.
    pub fn lifetime(&self) -> Lifetime {
        let own = lifetime(&self.leaf);
        let issuer = self.intermediate().map_or(own, lifetime);
        Lifetime::new(
            own.start_ms.max(issuer.start_ms),
            own.end_ms.min(issuer.end_ms),
        )
    }

    /// Returns the lifetime of the first issuer to expire, if it ends before [`Self::lifetime`].
    /// Only some clients need such an issuer, so its expiry is not a fault.
    pub fn earlier_issuer(&self) -> Option<Lifetime> {
        let current = self
            .issuers
            .iter()
            .enumerate()
            .filter(|(depth, it)| *depth == 0 || it.not_after > self.leaf.not_before);
        let first = current
            .map(|(_, it)| lifetime(it))
            .min_by_key(|it| it.end_ms);
        first.filter(|it| it.end_ms < self.lifetime().end_ms)
    }

    pub(super) fn status(&self, is_for_clients: bool) -> CertificateStatus {
        let Lifetime { start_ms, end_ms } = self.lifetime();
        CertificateStatus {
            is_for_clients,
            not_before_ms: start_ms,
            not_after_ms: end_ms,
        }
    }

    fn covers(&self, host: &str) -> bool {
        let (parsed, name) = (
            ParsedCertificate::try_from(&self.der),
            ServerName::try_from(host),
        );
        matches!((parsed, name), (Ok(parsed), Ok(name)) if verify_server_name(&parsed, &name).is_ok())
    }

    /// Returns why no client accepts the chain, as the predicate of a sentence.
    pub fn fault(&self, names: &ClientNames, now_ms: u64) -> Option<String> {
        if let Some(violation) = self.lifetime().violation(now_ms) {
            let is_own = lifetime(&self.leaf).violation(now_ms).is_some();
            Some(format!(
                "{}{violation}",
                if is_own {
                    ""
                } else {
                    "has an intermediate that "
                }
            ))
        } else {
            self.misuse(names)
        }
    }

    /// Returns the faults other than the dates, which are the same at any time.
    pub fn misuse(&self, names: &ClientNames) -> Option<String> {
        let hosts = &names.hosts;
        if !self.leaf.for_servers && !self.leaf.is_ca {
            Some("is not valid for server authentication".to_owned())
        } else if names.is_behind_proxy
            || hosts.is_empty()
            || hosts.iter().any(|it| self.covers(it))
        {
            None
        } else {
            Some(format!("does not cover {}", hosts.join(" or ")))
        }
    }

    /// Returns why `new` must not replace this chain. If this chain has a fault itself, every
    /// replacement is allowed.
    pub(super) fn refuses(&self, new: &Chain, names: &ClientNames, now_ms: u64) -> Option<String> {
        // The new chain is checked only against the names that this one covers.
        let covered = ClientNames {
            hosts: names
                .hosts
                .iter()
                .filter(|it| self.covers(it))
                .cloned()
                .collect(),
            is_behind_proxy: false,
        };
        // If the same CA works without an intermediate now, clients trust it directly, and an
        // expired copy of it in the file is harmless.
        let is_root = self.leaf.issuer == new.leaf.issuer && self.intermediate().is_none();
        let expired = !is_root
            && new
                .issuers
                .first()
                .is_some_and(|it| lifetime(it).end_ms <= now_ms);
        new.fault(&covered, now_ms)
            .or(expired.then(|| "has an issuer that has expired".to_owned()))
            .filter(|_| self.fault(&covered, now_ms).is_none())
    }

    /// Returns why some clients may reject the chain, which replaces `previous`.
    pub fn warning(&self, names: &ClientNames, previous: Option<&Chain>) -> Option<String> {
        let is_expected =
            |host: &&String| !names.is_behind_proxy || previous.is_some_and(|it| it.covers(host));
        if let Some(host) = names
            .hosts
            .iter()
            .filter(is_expected)
            .find(|it| !self.covers(it))
        {
            return Some(format!(
                "does not cover {host}, which is in registry.external_urls"
            ));
        }
        if let Some(Chain { leaf, .. }) =
            previous.filter(|it| names.hosts.is_empty() && it.leaf.dns_names != self.leaf.dns_names)
            && !leaf
                .dns_names
                .iter()
                .chain(&leaf.ip_addresses)
                .any(|it| self.covers(it))
        {
            return Some(
                "covers no name of the previous certificate; if that is intended, restart the node"
                    .to_owned(),
            );
        }
        // A certificate from a public CA always has this extension, and always needs an
        // intermediate.
        let has_issuer_url = x509_parser::parse_x509_certificate(&self.der).is_ok_and(|(_, it)| {
            it.iter_extensions()
                .any(|it| it.oid == OID_PKIX_AUTHORITY_INFO_ACCESS)
        });
        let needs_issuer = has_issuer_url
            || self.has_stray
            || previous.is_some_and(|it| it.intermediate().is_some());
        (needs_issuer && self.lacks_issuer()).then(|| {
            "may lack its intermediate; append its issuer's certificate to the file".to_owned()
        })
    }

    /// Returns whether the file lacks the issuer of a certificate that is not self-signed.
    pub fn lacks_issuer(&self) -> bool {
        self.issuers.is_empty() && self.leaf.issuer != self.leaf.subject
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

    use super::*;

    /// Builds a chain from subjects, issuers and validity periods in seconds.
    fn chain(certificates: &[(&str, &str, i64, i64)]) -> Chain {
        let key = KeyPair::generate().unwrap();
        let named = |name: &str| {
            let mut params = CertificateParams::new([name.to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            params
        };
        let signed = certificates.iter().map(|(subject, issuer, start, end)| {
            let mut params = named(subject);
            [params.not_before, params.not_after] = [start, end].map(|seconds| {
                SystemTime::try_from(jiff::Timestamp::from_second(*seconds).unwrap())
                    .unwrap()
                    .into()
            });
            params
                .signed_by(&key, &Issuer::new(named(issuer), &key))
                .unwrap()
                .der()
                .clone()
        });
        Chain::parse(&Vec::from_iter(signed)).unwrap()
    }

    #[test]
    fn only_a_fault_for_every_client_keeps_the_working_certificate() {
        let names = ClientNames::new(
            &["https://a.x.test:5000".into(), "https://b.x.test".into()],
            false,
        );
        let (leaf, ca) = (("*.x.test", "ca", 10, 90), ("ca", "root", 0, 99));
        let old = chain(&[leaf, ca]);
        // The new chain arrives at 50 s. At 95 s, the old one has expired, so nothing is refused.
        for (case, new, is_refused, has_warning) in [
            (
                "an old cross-certificate of the root",
                vec![leaf, ca, ("root", "old", 0, 5)],
                false,
                false,
            ),
            (
                "an expired copy of the CA, and an unrelated certificate",
                vec![leaf, ("ca", "old", 0, 20), ca, ("other", "old", 0, 20)],
                false,
                false,
            ),
            ("no intermediate", vec![leaf], false, true),
            (
                "only one of the two names",
                vec![("a.x.test", "ca", 10, 90), ca],
                false,
                true,
            ),
            (
                "neither name",
                vec![("c.x.test", "ca", 10, 90), ca],
                true,
                true,
            ),
            (
                "an expired leaf",
                vec![("*.x.test", "ca", 10, 40), ca],
                true,
                false,
            ),
            (
                "a leaf that is not valid yet",
                vec![("*.x.test", "ca", 60, 90), ca],
                true,
                false,
            ),
            (
                "an expired intermediate",
                vec![leaf, ("ca", "root", 0, 20)],
                true,
                false,
            ),
        ] {
            let parsed = chain(&new);
            assert_eq!(
                old.refuses(&parsed, &names, 50_000).is_some(),
                is_refused,
                "{case}"
            );
            assert_eq!(
                parsed.warning(&names, Some(&old)).is_some(),
                has_warning,
                "{case}"
            );
            assert_eq!(
                (
                    parsed.earlier_issuer(),
                    old.refuses(&parsed, &names, 95_000)
                ),
                (None, None),
                "{case}"
            );
        }
        let expired = chain(&[leaf, ("ca", "root", 0, 5)]);
        assert!(old.refuses(&expired, &names, 50_000).is_some());
        assert_eq!(chain(&[leaf]).refuses(&expired, &names, 50_000), None);
        assert!(
            chain(&[leaf, ("other", "root", 0, 99)])
                .warning(&names, None)
                .is_some()
        );
        let cross = chain(&[leaf, ca, ("root", "old", 0, 20)]);
        assert_eq!(
            (cross.fault(&names, 50_000), cross.earlier_issuer()),
            (None, Some(Lifetime::new(0, 20_000)))
        );
    }
}
