//! `roadstead certs init-ca` and `certs issue`: create a CA and node certificates as PEM files.

use std::path::Path;
use std::time::{Duration, SystemTime};

use jiff::civil::Date;
use secrecy::ExposeSecret;

use crate::cli::output::Format;
use crate::client::Failure;
use crate::model::timestamp;
use crate::net::certs::{
    Authority, CertFiles, FileError, Material, PeerFiles, SubjectNames, certificate_pem,
    certificates, write_private,
};
use crate::util::clock::milliseconds;
use crate::util::input_file;

pub const DAY: Duration = Duration::from_secs(24 * 3600);

/// Converts an unreadable, unwritable or invalid certificate file into a CLI failure.
pub fn file_failure(error: FileError) -> Failure {
    let message = crate::client::error_chain(&error);
    Failure::refused(message, "fix the problem and try again")
}

fn generation_failure(error: rcgen::Error) -> Failure {
    Failure::failed("create a certificate", &error)
}

fn create_private_dir(path: &Path) -> Result<(), Failure> {
    use std::os::unix::fs::DirBuilderExt;
    let mut builder = std::fs::DirBuilder::new();
    let result = builder.recursive(true).mode(0o700).create(path);
    result.map_err(|error| Failure::file("create", path, &error))
}

/// Writes a new CA to `out`. Never overwrites an existing one.
pub fn init_ca(out: &Path, format: Format) -> Result<(), Failure> {
    let (cert, key) = (out.join("ca.pem"), out.join("ca-key.pem"));
    for path in [&cert, &key] {
        if path.exists() {
            return Err(Failure::refused(
                format!("{} already exists", path.display()),
                "choose another directory; nodes may already trust the existing CA",
            ));
        }
    }
    create_private_dir(out)?;
    let authority = Authority::create("Roadstead CA").map_err(generation_failure)?;
    write_private(&key, authority.key().expose_secret().as_bytes()).map_err(file_failure)?;
    let pem = certificate_pem(authority.certificate());
    write_private(&cert, pem.as_bytes()).map_err(file_failure)?;
    let (cert, key) = (cert.display().to_string(), key.display().to_string());
    let report = serde_json::json!({"ca": cert, "key": key});
    format.show(&report, |_| {
        format!(
            "{cert}  copy this file to every node\n{key}  store this file securely and not on any \
             node: anyone who has it can join the cluster\n\nnext: roadstead certs issue --ca {} \
             --region REGION --out DIR\n",
            out.display()
        )
    })
}

/// Signs a node certificate with the CA in directory `ca`, and writes it to `out` together with its
/// key and the CA bundle.
pub fn issue(
    ca: &Path,
    names: &SubjectNames,
    lifetime: Duration,
    out: &Path,
    format: Format,
) -> Result<(), Failure> {
    let certificate = certificates(&ca.join("ca.pem"))
        .map_err(file_failure)?
        .swap_remove(0);
    let path = ca.join("ca-key.pem");
    let key = input_file::read_to_string(&path).map_err(|source| {
        file_failure(FileError::Read {
            path: path.clone(),
            source,
        })
    })?;
    let authority = Authority::load(certificate, key.into()).map_err(|error| {
        file_failure(FileError::Unusable {
            path,
            why: format!("{error}; specify the directory created by `roadstead certs init-ca`"),
        })
    })?;
    let (certificate, key) = authority
        .issue(names, lifetime)
        .map_err(generation_failure)?;
    create_private_dir(out)?;
    let files = PeerFiles {
        ca: out.join("ca.pem"),
        own: CertFiles {
            cert: out.join("cert.pem"),
            key: out.join("key.pem"),
        },
    };
    // Extend an existing bundle, because nodes must trust both CAs during a CA rotation.
    let mut trusted = if files.ca.exists() {
        certificates(&files.ca).map_err(file_failure)?
    } else {
        Vec::new()
    };
    if !trusted.contains(authority.certificate()) {
        trusted.push(authority.certificate().clone());
        let bundle: String = trusted.iter().map(certificate_pem).collect();
        write_private(&files.ca, bundle.as_bytes()).map_err(file_failure)?;
    }
    write_private(&files.own.key, key.expose_secret().as_bytes()).map_err(file_failure)?;
    let pem = certificate_pem(&certificate);
    write_private(&files.own.cert, pem.as_bytes()).map_err(file_failure)?;
    // Check that a node can load the files that were just written.
    Material::load(&files).map_err(file_failure)?;
    let path = |path: &Path| path.display().to_string();
    let (ca, cert, key) = (path(&files.ca), path(&files.own.cert), path(&files.own.key));
    let report = serde_json::json!({"ca": ca, "cert": cert, "key": key});
    format.show(&report, |_| {
        format!(
            "issued a certificate for {}, valid until {}; add this to the node's \
             configuration:\n\n[peer]\nca = {ca:?}\ncert = {cert:?}\nkey = {key:?}\n",
            names.region,
            format_date(SystemTime::now() + lifetime)
        )
    })
}

/// Formats a time as its UTC date.
pub fn format_date(time: SystemTime) -> String {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH);
    let time = timestamp::to_utc(milliseconds(since_epoch.unwrap_or_default()));
    time.map_or(Date::MAX, Date::from).to_string()
}
