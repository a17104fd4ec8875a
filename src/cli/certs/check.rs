//! `roadstead certs check`: validates certificates and reports their names and expiry dates.
//!
//! With `--connect`, also tests a mutual TLS handshake with another node.
//!
//! A node has a peer certificate for traffic between nodes, and may have a registry certificate for
//! clients. `Report` is a parsed X.509 certificate, and `Material` is a validated set of peer
//! certificate, key and CA bundle.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use tokio::net::TcpStream;

use crate::cli::certs::issue::{DAY, file_failure, format_date};
use crate::cli::output::Format;
use crate::cli::{config, output};
use crate::client::Failure;
use crate::model::topology::RegionName;
use crate::net::certs::chain::{Chain, ClientNames};
use crate::net::certs::{
    CertFiles, Material, PeerFiles, PeerTls, Report, Store, certificates, certified,
    rejection_reason,
};
use crate::node::config::Config;
use crate::util::clock::wall_ms;

/// A certificate that expires within this time fails the check.
const MIN_REMAINING_VALIDITY: Duration = Duration::from_secs(7 * 24 * 3600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Check the peer and registry certificates of the node that uses this configuration file, including a
    /// certificate issued by the cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["ca", "cert", "key"])]
    config: Option<PathBuf>,
    /// Verify against this CA bundle (PEM)
    #[arg(long, value_name = "FILE", requires = "cert")]
    ca: Option<PathBuf>,
    /// Check this node certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Use this private key (PEM) with the node certificate
    #[arg(long, value_name = "FILE", requires = "ca")]
    key: Option<PathBuf>,
    /// Connect to this peer address and check that both sides accept each other's certificate
    #[arg(long, value_name = "HOST:PORT")]
    connect: Option<String>,
}

type RegistryFiles = (CertFiles, ClientNames);

/// The result of checking one certificate.
#[derive(Default, serde::Serialize)]
struct CertificateCheck {
    /// The certificate's purpose and source, such as `peer: /etc/roadstead/cert.pem`.
    what: String,
    /// The subject alternative names.
    names: Vec<String>,
    /// The expiry date, or empty if the certificate could not be read.
    good_until: String,
    days_left: u64,
    /// Empty if the certificate is valid.
    problems: Vec<String>,
    /// The reasons why some clients may reject it.
    warnings: Vec<String>,
}

/// Checks a certificate and its issuers. `problem` is one that the caller already found.
fn inspect(
    label: String,
    certificates: &[CertificateDer<'static>],
    names: Option<&ClientNames>,
    problem: Option<String>,
) -> CertificateCheck {
    let mut check = CertificateCheck {
        what: label,
        problems: Vec::from_iter(problem),
        ..CertificateCheck::default()
    };
    let Some(chain) = Chain::parse(certificates) else {
        check.problems.push("not an X.509 certificate".to_owned());
        return check;
    };
    let (end_ms, now_ms) = (chain.lifetime().end_ms, wall_ms());
    let remaining = Duration::from_millis(end_ms.saturating_sub(now_ms));
    let soon = (remaining < MIN_REMAINING_VALIDITY)
        .then(|| "expires within 7 days: replace it now".to_owned());
    let fault = chain.fault(&names.cloned().unwrap_or_default(), now_ms);
    if let (Some(names), None) = (names, &fault) {
        let alone = chain
            .lacks_issuer()
            .then(|| "has no intermediate, so clients must trust its issuer directly".to_owned());
        check.warnings.extend(chain.warning(names, None).or(alone));
    }
    check.problems.extend(fault.or(soon));
    if check.problems.is_empty() && chain.lifetime().is_due(now_ms) {
        check.warnings.push("is due for renewal".to_owned());
    }
    let date = |at_ms: u64| format_date(SystemTime::UNIX_EPOCH + Duration::from_millis(at_ms));
    let issuer = chain.earlier_issuer().filter(|it| it.is_due(now_ms));
    check.warnings.extend(
        issuer.map(|it| format!("has an issuer that is valid only until {}", date(it.end_ms))),
    );
    CertificateCheck {
        names: [
            chain.leaf.dns_names,
            chain.leaf.ip_addresses,
            chain.leaf.uris,
        ]
        .concat(),
        good_until: date(end_ms),
        days_left: remaining.as_secs() / DAY.as_secs(),
        ..check
    }
}

/// Checks a peer certificate's chain, key, region and client and server usages, and each CA.
fn inspect_peer(
    files: &PeerFiles,
    region: Option<&RegionName>,
) -> Result<Vec<CertificateCheck>, Failure> {
    let chain = certificates(&files.own.cert).map_err(file_failure)?;
    let problem = match Material::load(files) {
        Ok(material) => material
            .leaf()
            .filter(|leaf| region.is_some_and(|own| *own != leaf.region))
            .map(|leaf| format!("is for region {}", leaf.region)),
        Err(error) => Some(crate::client::error_chain(&error)),
    };
    let label = format!("peer: {}", files.own.cert.display());
    let mut checks = vec![inspect(label, &chain, None, problem)];
    for ca in certificates(&files.ca).map_err(file_failure)? {
        let subject = Report::parse(&ca).map_or(String::new(), |report| report.subject);
        let label = format!("CA {subject}: {}", files.ca.display());
        checks.push(inspect(label, &[ca], None, None));
    }
    Ok(checks)
}

/// Checks that the registry certificate matches its key and that clients can accept it.
fn inspect_registry((files, names): &RegistryFiles) -> Result<CertificateCheck, Failure> {
    let chain = certificates(&files.cert).map_err(file_failure)?;
    let problem = certified(files)
        .err()
        .map(|error| crate::client::error_chain(&error));
    let label = format!("registry: {}", files.cert.display());
    Ok(inspect(label, &chain, Some(names), problem))
}

/// Returns the peer and registry certificate files of the node with this configuration file.
///
/// Falls back to the peer certificate issued by the cluster if none is configured.
fn configured_files(config: Config) -> (Option<PeerFiles>, Option<RegistryFiles>) {
    let names = config.client_names();
    let issued = Store::new(&config.data_dir);
    let peer = config
        .peer_tls
        .or_else(|| issued.has_certificate().then(|| issued.files()));
    (peer, config.registry_tls.zip(Some(names)))
}

pub async fn run(args: Args, format: Format) -> Result<(), Failure> {
    let config = args.config.as_deref().map(config::read).transpose()?;
    let region = config.as_ref().and_then(|it| it.region.clone());
    let (peer, registry) = match (config, args.ca, args.cert, args.key) {
        (Some(config), ..) => configured_files(config),
        (None, Some(ca), Some(cert), Some(key)) => {
            let own = CertFiles { cert, key };
            (Some(PeerFiles { ca, own }), None)
        }
        _ => {
            return Err(Failure::refused(
                "no certificates specified",
                "pass `--config FILE`, or `--ca`, `--cert` and `--key`",
            ));
        }
    };
    let mut checks = Vec::new();
    if let Some(files) = &peer {
        checks.extend(inspect_peer(files, region.as_ref())?);
    }
    if let Some(files) = &registry {
        checks.push(inspect_registry(files)?);
    }
    if let Some(address) = &args.connect {
        let Some(files) = &peer else {
            return Err(Failure::refused(
                "cannot connect: no peer certificate is configured",
                "set peer.ca, peer.cert and peer.key, or pass `--ca`, `--cert` and `--key`",
            ));
        };
        checks.push(inspect_remote_peer(files, address).await?);
    }
    if checks.is_empty() {
        return Err(Failure::refused(
            "this configuration has no certificates",
            "nodes on loopback addresses do not need certificates; for other nodes, see docs/install/tls.md",
        ));
    }
    let report = serde_json::json!({"certificates": checks});
    format.show(&report, |_| render(&checks))?;
    let failed = checks
        .iter()
        .filter(|check| !check.problems.is_empty())
        .count();
    match failed {
        0 => Ok(()),
        _ => Err(Failure::other(
            format!("{failed} of {} certificates need attention", checks.len()),
            "to replace a certificate, see docs/install/tls.md",
        )),
    }
}

/// Connects to a peer listener as another node would, and checks the certificate it presents.
async fn inspect_remote_peer(
    files: &PeerFiles,
    address: &str,
) -> Result<CertificateCheck, Failure> {
    let label = format!("presented by {address}");
    let failed_check = |reason: String| CertificateCheck {
        what: label.clone(),
        problems: vec![reason],
        ..CertificateCheck::default()
    };
    let material = match Material::load(files) {
        Ok(material) => material,
        Err(error) => return Ok(failed_check(format!("connection not attempted: {error}"))),
    };
    let tls = PeerTls::new(material).map_err(|error| Failure::failed("start TLS", &error))?;
    let handshake = async { tls.probe(TcpStream::connect(address).await?).await };
    let reason = match tokio::time::timeout(CONNECT_TIMEOUT, handshake).await {
        Ok(Ok(leaf)) => return Ok(inspect(label, &[leaf], None, None)),
        Ok(Err(error)) => rejection_reason(&error).unwrap_or_else(|| error.to_string()),
        Err(_) => format!("no response within {CONNECT_TIMEOUT:?}"),
    };
    Ok(failed_check(reason))
}

fn render(checks: &[CertificateCheck]) -> String {
    let rows = checks.iter().map(|check| {
        let state = if check.problems.is_empty() {
            "valid".to_owned()
        } else {
            check.problems.join("; ")
        };
        let state = check
            .warnings
            .iter()
            .fold(state, |state, warning| format!("{state}; {warning}"));
        let expiry = if check.good_until.is_empty() {
            String::new()
        } else {
            format!("{} ({} days)", check.good_until, check.days_left)
        };
        vec![check.what.clone(), check.names.join(" "), expiry, state]
    });
    let header = ["CERTIFICATE", "NAMES", "EXPIRES", "STATUS"];
    output::table(&header, rows.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::certs::issue::{init_ca, issue};
    use crate::net::certs::SubjectNames;

    fn names() -> SubjectNames {
        SubjectNames {
            region: "r1".parse().unwrap(),
            extra: vec!["r1.example".to_owned()],
            bound: None,
        }
    }

    #[tokio::test]
    async fn accepts_issued_and_rejects_expiring_or_mismatched() {
        let dir = tempfile::tempdir().unwrap();
        let (ca, out) = (dir.path().join("ca"), dir.path().join("r1"));
        init_ca(&ca, Format::Json).unwrap();
        let failure = init_ca(&ca, Format::Json).unwrap_err();
        assert!(failure.message().contains("already exists"));
        issue(&ca, &names(), DAY * 30, &out, Format::Json).unwrap();
        let files = |dir: &std::path::Path| Args {
            config: None,
            ca: Some(dir.join("ca.pem")),
            cert: Some(dir.join("cert.pem")),
            key: Some(dir.join("key.pem")),
            connect: None,
        };
        run(files(&out), Format::Table).await.unwrap();
        let connect = Some("127.0.0.1:1".to_owned());
        let unreachable = Args {
            connect,
            ..files(&out)
        };
        assert!(run(unreachable, Format::Json).await.is_err());

        let other = dir.path().join("r2");
        issue(&ca, &names(), DAY, &other, Format::Json).unwrap();
        let failure = run(files(&other), Format::Json).await.unwrap_err();
        assert!(
            failure.message().contains("1 of 2 certificates"),
            "{failure:?}"
        );
        let mismatched_key = Args {
            key: Some(other.join("key.pem")),
            ..files(&out)
        };
        assert!(run(mismatched_key, Format::Json).await.is_err());

        // A second CA is added to the bundle; the first stays in it.
        let next = dir.path().join("next");
        init_ca(&next, Format::Json).unwrap();
        issue(&next, &names(), DAY * 30, &out, Format::Json).unwrap();
        assert_eq!(certificates(&out.join("ca.pem")).unwrap().len(), 2);
        run(files(&out), Format::Json).await.unwrap();
    }
}
