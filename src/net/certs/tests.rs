//! Tests of certificates and peer TLS, using real files and connections.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use secrecy::{ExposeSecret, SecretBox};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::model::topology::{NodeId, RegionName, Role};
use crate::net::certs::authority::new_key;
use crate::net::certs::tls::{host, parse_host};
use crate::net::certs::*;
use crate::util::tasks::Tasks;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn region(name: &str) -> RegionName {
    name.parse().unwrap()
}

fn names(name: &str, node: Option<u64>) -> SubjectNames {
    SubjectNames {
        region: region(name),
        extra: Vec::new(),
        bound: node.map(|node| NodeBinding {
            cluster_id: "c".to_owned(),
            lineage: "l".to_owned(),
            node: NodeId(node),
        }),
    }
}

/// Issues a certificate and writes a node's PEM files to `dir`.
fn issue_files(
    authority: &Authority,
    names: &SubjectNames,
    lifetime: Duration,
    dir: &Path,
) -> PeerFiles {
    let (certificate, key) = authority.issue(names, lifetime).unwrap();
    let ca = authority.certificate();
    write_files(dir, &[ca], &certificate, key.expose_secret())
}

fn write_files(
    dir: &Path,
    ca: &[&CertificateDer<'_>],
    certificate: &CertificateDer<'_>,
    key: &str,
) -> PeerFiles {
    let files = PeerFiles::in_dir(dir);
    let bundle: String = ca.iter().map(|ca| certificate_pem(ca)).collect();
    write_private(&files.ca, bundle.as_bytes()).unwrap();
    write_private(&files.own.cert, certificate_pem(certificate).as_bytes()).unwrap();
    write_private(&files.own.key, key.as_bytes()).unwrap();
    files
}

fn tls(authority: &Authority, names: &SubjectNames) -> PeerTls {
    let dir = tempfile::tempdir().unwrap();
    let files = issue_files(authority, names, DAY, dir.path());
    PeerTls::new(Material::load(&files).unwrap()).unwrap()
}

/// Performs one handshake and returns the server's and the client's result.
async fn handshake(
    server: &PeerTls,
    client: &PeerTls,
    target: Option<(NodeId, RegionName)>,
) -> (io::Result<Wire>, io::Result<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = async {
        let (stream, _) = listener.accept().await.unwrap();
        let (mut stream, wire) = server.accept(stream).await?;
        stream.write_all(b"x").await?;
        stream.flush().await?;
        Ok(wire)
    };
    let connecting = async {
        let stream = TcpStream::connect(address).await.unwrap();
        let mut stream = client.connect(stream, target).await?;
        stream.read_exact(&mut [0]).await.map(drop)
    };
    tokio::join!(accepting, connecting)
}

#[test]
fn certificate_carries_identity_and_expiry() {
    let authority = Authority::create("test").unwrap();
    let extra = vec!["r1.example".to_owned(), "192.0.2.7".to_owned()];
    let names = SubjectNames {
        extra,
        ..names("r1", Some(7))
    };
    let key = new_key().unwrap();
    let csr = signing_request(&key).unwrap();
    let certificate = authority.sign(&csr, &names, DAY).unwrap();
    let parsed = PeerCertificate::parse(&certificate).unwrap();
    assert_eq!(parsed.region, names.region);
    assert_eq!(parsed.node(), Some(NodeId(7)));
    assert_eq!(parsed.bound, names.bound);
    let now = SystemTime::now();
    assert!(parsed.remaining(now) > DAY - Duration::from_secs(60) && parsed.remaining(now) <= DAY);
    assert!(!parsed.needs_renewal(now) && parsed.needs_renewal(now + DAY * 3 / 4));
    let report = Report::parse(&certificate).unwrap();
    assert_eq!(report.dns_names, ["r1.roadstead.internal", "r1.example"]);
    assert_eq!(report.ip_addresses, ["192.0.2.7"]);
    assert!(report.for_clients && report.for_servers && !report.is_ca);
    // The hash covers only the key, so it is the same for every request.
    assert_eq!(key_hash(&csr), key_hash(&signing_request(&key).unwrap()));
    let other_csr = signing_request(&new_key().unwrap()).unwrap();
    assert_ne!(key_hash(&csr), key_hash(&other_csr));
    let mut forged = csr.clone();
    *forged.last_mut().unwrap() ^= 1;
    assert!(authority.sign(&forged, &names, DAY).is_err());
}

#[test]
fn rejects_certificate_without_exactly_one_region() {
    let authority = Authority::create("test").unwrap();
    let error_message = |der: &[u8]| PeerCertificate::parse(der).unwrap_err().to_string();
    assert!(error_message(b"no").contains("not an X.509"));
    assert!(error_message(authority.certificate()).contains("no DNS name of the form REGION"));
    let two = SubjectNames {
        extra: vec!["r2.roadstead.internal".to_owned()],
        ..names("r1", None)
    };
    let (certificate, _) = authority.issue(&two, DAY).unwrap();
    assert!(error_message(&certificate).contains("more than one"));
    for bad in ["roadstead://c/l/7", "roadstead://c/l/node/x", "spiffe://c"] {
        assert!(bad.parse::<NodeBinding>().is_err(), "{bad}");
    }
}

#[test]
fn invalid_files_produce_actionable_errors() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::create("test").unwrap();
    let files = issue_files(&authority, &names("r1", None), DAY, dir.path());
    Material::load(&files).unwrap();
    let error_message = |files: &PeerFiles| Material::load(files).err().unwrap().to_string();

    let (_, other_key) = authority.issue(&names("r1", None), DAY).unwrap();
    let other = dir.path().join("other.pem");
    write_private(&other, other_key.expose_secret().as_bytes()).unwrap();
    let (cert, key, ca) = (&files.own.cert, &files.own.key, &files.ca);
    let missing = dir.path().join("none");
    for (paths, expected) in [
        ([cert, &other, ca], "does not match the certificate"),
        ([cert, cert, ca], "no private key"),
        ([key, key, ca], "no certificate"),
        ([cert, key, cert], "not a CA certificate"),
        ([cert, key, &missing], "none (check that the file exists"),
    ] {
        let [cert, key, ca] = paths.map(|path| path.to_owned());
        let own = CertFiles { cert, key };
        let error = error_message(&PeerFiles { ca, own });
        assert!(error.contains(expected), "{error}");
    }

    let another = Authority::create("another").unwrap();
    write_private(ca, certificate_pem(another.certificate()).as_bytes()).unwrap();
    let error = error_message(&files);
    assert!(error.contains("CN=another"), "{error}");
    // During a CA rotation the bundle contains both CAs.
    write_files(
        dir.path(),
        &[another.certificate(), authority.certificate()],
        &certificates(cert).unwrap()[0],
        std::str::from_utf8(&std::fs::read(key).unwrap()).unwrap(),
    );
    Material::load(&files).unwrap();

    use std::os::unix::fs::PermissionsExt;
    let mode = std::fs::metadata(key).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test]
async fn peers_verify_each_others_identity() {
    let authority = Authority::create("test").unwrap();
    let r1 = tls(&authority, &names("r1", Some(1)));
    let r2 = tls(&authority, &names("r2", Some(2)));
    let target_node = |node: u64, name: &str| Some((NodeId(node), region(name)));
    for target in [target_node(1, "r1"), None] {
        let (server_result, client_result) = handshake(&r1, &r2, target).await;
        client_result.unwrap();
        match server_result.unwrap() {
            Wire::Tls(Some(caller)) => assert_eq!(caller.region, region("r2")),
            other => panic!("{other:?}"),
        }
    }
    let error_message = |(_, client_result): (io::Result<Wire>, io::Result<()>)| {
        rejection_reason(&client_result.unwrap_err()).unwrap()
    };
    let reason = error_message(handshake(&r1, &r2, target_node(1, "r9")).await);
    assert!(
        reason.contains("for region r1") && reason.contains("region r9 was expected"),
        "{reason}"
    );
    let reason = error_message(handshake(&r1, &r2, target_node(9, "r1")).await);
    assert!(
        reason.contains("node 0000000000000009 was expected"),
        "{reason}"
    );

    let other = Authority::create("another").unwrap();
    let foreign = tls(&other, &names("r1", Some(1)));
    let reason = error_message(handshake(&foreign, &r2, target_node(1, "r1")).await);
    assert!(
        reason.contains("not signed by a CA") && reason.contains("CN=test"),
        "{reason}"
    );
    // A client without a certificate can connect, but is anonymous.
    foreign.set(Material::pinned(authority.certificate().clone()).unwrap());
    let (server_result, _) = handshake(&r1, &foreign, None).await;
    assert!(matches!(server_result.unwrap(), Wire::Tls(None)));
}

#[tokio::test]
async fn reloads_certificate_and_ignores_invalid_files() {
    let tasks = Tasks::new();
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::create("test").unwrap();
    let files = issue_files(&authority, &names("r1", Some(1)), DAY, dir.path());
    let tls = PeerTls::new(Material::load(&files).unwrap()).unwrap();
    tls.watch(files.clone(), false, &tasks);
    let expires_at = tls.material().leaf().unwrap().not_after;
    write_private(&files.own.key, b"broken").unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(tls.material().leaf().unwrap().not_after, expires_at);
    issue_files(&authority, &names("r1", Some(1)), DAY * 9, dir.path());
    let renewed = async {
        while tls.material().leaf().unwrap().not_after == expires_at {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), renewed)
        .await
        .unwrap();
    tasks.stop_and_wait().await;
}

#[test]
fn join_token_round_trips_through_text() {
    let token = JoinToken {
        id: "i".to_owned(),
        secret: SecretBox::new(Box::new([7; 32])),
        region: region("r2"),
        role: Role::Learner,
        expires_at_ms: 5,
        ca: vec![1, 2],
        cluster_id: "c".to_owned(),
        lineage: "l".to_owned(),
    };
    let encoded = token.expose();
    assert!(encoded.starts_with("rsj_") && !encoded.contains(['+', '/', '=']));
    let decoded: JoinToken = format!(" {encoded}\n").parse().unwrap();
    assert_eq!(decoded.expose(), encoded);
    assert!(!format!("{token:?}").contains('7'), "{token:?}");
    for bad in [
        "",
        "rsj_",
        "rsj_!",
        &encoded[..encoded.len() - 40],
        &encoded[4..],
    ] {
        assert!(bad.parse::<JoinToken>().is_err(), "{bad}");
    }
}

#[test]
fn host_name_round_trips() {
    let (node, r1) = (NodeId(0xab), region("eu-west"));
    let name = host(node, &r1);
    assert_eq!(name, "00000000000000ab.eu-west.roadstead.internal");
    assert_eq!(parse_host(&name), Some((node, r1)));
    for bad in [
        "roadstead.internal",
        "eu-west.roadstead.internal",
        "a.b",
        "",
    ] {
        assert_eq!(parse_host(bad), None, "{bad}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_reload_is_retried_although_the_files_do_not_change() {
    let (tasks, error) = (Tasks::new(), files::ReloadError::default());
    let (sender, mut attempts) = tokio::sync::mpsc::unbounded_channel();
    files::watch(
        "test",
        Vec::new(),
        vec![None],
        &tasks,
        error.clone(),
        move || {
            sender.send(()).unwrap();
            Err(FileError::NoKey { path: "key".into() })
        },
    );
    for _ in 0..3 {
        tokio::time::timeout(DAY, attempts.recv()).await.unwrap();
    }
    assert!(error.get().unwrap().contains("no private key"));
}
