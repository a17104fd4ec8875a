//! Extracts a node's identity and the validity period from an X.509 certificate.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::model::topology::{NodeId, RegionName};
use crate::net::certs::tls::DOMAIN;

const URI_SCHEME: &str = "roadstead://";

/// Binds a certificate issued at join to one node and cluster. Encoded as a URI name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeBinding {
    pub cluster_id: String,
    /// Identifies the cluster's history. It changes when the cluster is restored or recovered.
    pub lineage: String,
    pub node: NodeId,
}

impl fmt::Display for NodeBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cluster, lineage, node) = (&self.cluster_id, &self.lineage, self.node);
        write!(f, "{URI_SCHEME}{cluster}/{lineage}/node/{node}")
    }
}

impl FromStr for NodeBinding {
    type Err = ();

    fn from_str(uri: &str) -> Result<NodeBinding, ()> {
        let rest = uri.strip_prefix(URI_SCHEME).ok_or(())?;
        match rest.split('/').collect::<Vec<_>>()[..] {
            [cluster_id, lineage, "node", node] => Ok(NodeBinding {
                cluster_id: cluster_id.to_owned(),
                lineage: lineage.to_owned(),
                node: node.parse().map_err(|_| ())?,
            }),
            _ => Err(()),
        }
    }
}

/// The identity and validity period in a node's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    pub region: RegionName,
    /// Set in certificates issued at join. Operator-provided certificates have no binding and are
    /// valid for any node of the region.
    pub bound: Option<NodeBinding>,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

/// The reason why a certificate cannot identify a node.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum LeafInvalid {
    #[error("it is not an X.509 certificate")]
    Unreadable,
    #[error(
        "it has no DNS name of the form REGION.{DOMAIN} (found {found:?}); issue a certificate \
         with `roadstead certs issue --region REGION`"
    )]
    NoRegion { found: Vec<String> },
    #[error("it names more than one region: {found:?}; each region needs its own certificate")]
    Regions { found: Vec<String> },
    #[error("it contains the URI {0:?}, which this release does not recognize")]
    Uri(String),
}

impl PeerCertificate {
    /// Parses a DER-encoded certificate, which must name exactly one region.
    pub fn parse(der: &[u8]) -> Result<PeerCertificate, LeafInvalid> {
        let report = Report::parse(der).ok_or(LeafInvalid::Unreadable)?;
        let parse_region = |name: &String| -> Option<RegionName> {
            name.strip_suffix(DOMAIN)?.strip_suffix('.')?.parse().ok()
        };
        let regions: Vec<_> = report.dns_names.iter().filter_map(parse_region).collect();
        let found = report.dns_names;
        let region = match &regions[..] {
            [region] => region.clone(),
            [] => return Err(LeafInvalid::NoRegion { found }),
            _ => return Err(LeafInvalid::Regions { found }),
        };
        let binding_uri = report.uris.iter().find(|uri| uri.starts_with(URI_SCHEME));
        let bound = binding_uri.map(|uri| uri.parse().map_err(|()| LeafInvalid::Uri(uri.clone())));
        Ok(PeerCertificate {
            region,
            bound: bound.transpose()?,
            not_before: report.not_before,
            not_after: report.not_after,
        })
    }

    /// Returns the node that the certificate is bound to, if any.
    pub fn node(&self) -> Option<NodeId> {
        self.bound.as_ref().map(|bound| bound.node)
    }

    /// Returns whether less than a third of the certificate's lifetime remains, or a wrong clock has dated it in the future.
    pub(crate) fn needs_renewal(&self, now: SystemTime) -> bool {
        let lifetime = self.not_after.duration_since(self.not_before);
        now < self.not_before || self.remaining(now) < lifetime.unwrap_or_default() / 3
    }

    /// Returns the time until expiry, or zero if the certificate has expired.
    pub fn remaining(&self, now: SystemTime) -> Duration {
        self.not_after.duration_since(now).unwrap_or_default()
    }
}

/// The fields of a certificate that `certs check` prints.
#[derive(Clone, Debug)]
pub struct Report {
    pub subject: String,
    pub issuer: String,
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<String>,
    pub uris: Vec<String>,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    pub is_ca: bool,
    pub for_servers: bool,
    pub for_clients: bool,
}

impl Report {
    /// Parses a DER-encoded certificate. Returns `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Report> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let to_system_time = |time: &x509_parser::time::ASN1Time| {
            let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
            SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
        };
        let mut report = Report {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            dns_names: Vec::new(),
            ip_addresses: Vec::new(),
            uris: Vec::new(),
            not_before: to_system_time(&certificate.validity().not_before),
            not_after: to_system_time(&certificate.validity().not_after),
            is_ca: certificate.is_ca(),
            for_servers: true,
            for_clients: true,
        };
        // A certificate without this extension is valid for both purposes.
        if let Some(usage) = certificate.extended_key_usage().ok()? {
            report.for_servers = usage.value.server_auth || usage.value.any;
            report.for_clients = usage.value.client_auth || usage.value.any;
        }
        if let Some(names) = certificate.subject_alternative_name().ok()? {
            for name in &names.value.general_names {
                match name {
                    GeneralName::DNSName(name) => report.dns_names.push((*name).to_owned()),
                    GeneralName::URI(uri) => report.uris.push((*uri).to_owned()),
                    GeneralName::IPAddress(bytes) => report.ip_addresses.push(format_ip(bytes)),
                    _ => {}
                }
            }
        }
        Some(report)
    }
}

fn format_ip(bytes: &[u8]) -> String {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return std::net::IpAddr::from(v4).to_string();
    }
    match <[u8; 16]>::try_from(bytes) {
        Ok(v6) => std::net::IpAddr::from(v6).to_string(),
        Err(_) => hex::encode(bytes),
    }
}
