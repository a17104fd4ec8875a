//! An OpenLDAP server with two users and a nested group, for LDAP login tests.

use std::collections::HashSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use roadstead::util::tasks::Tasks;
use rustix::process::Signal;
use tokio::net::TcpStream;

use super::daemons::{Daemon, make_certificate};
use super::images::run_checked;
use super::ports::free_port;
use super::wait::eventually;

pub const ROOT_DN: &str = "cn=root,dc=acme";
pub const ROOT_PASSWORD: &str = "the root's";
pub const PEOPLE_DN: &str = "ou=people,dc=acme";
/// An account that may read the directory, within OpenLDAP's default limit of 500 results.
pub const READER_DN: &str = "cn=Bob,ou=people,dc=acme";
pub const READER_PASSWORD: &str = "his";

/// The attributes of Active Directory that the tests use.
const AD_SCHEMA: &str = "\
attributetype ( 1.2.840.113556.1.4.146 NAME 'objectSid' EQUALITY octetStringMatch SYNTAX 1.3.6.1.4.1.1466.115.121.1.40 )
attributetype ( 1.2.840.113556.1.4.98 NAME 'primaryGroupID' SYNTAX 1.3.6.1.4.1.1466.115.121.1.27 )
attributetype ( 1.2.840.113556.1.4.8 NAME 'userAccountControl' SYNTAX 1.3.6.1.4.1.1466.115.121.1.27 )
attributetype ( 1.2.840.113556.1.4.96 NAME 'pwdLastSet' SYNTAX 1.3.6.1.4.1.1466.115.121.1.27 )
";

const ENTRIES: &str = "\
dn: dc=acme
objectClass: dcObject
objectClass: organization
dc: acme
o: Acme

dn: ou=people,dc=acme
objectClass: organizationalUnit
ou: people

dn: ou=groups,dc=acme
objectClass: organizationalUnit
ou: groups

dn: cn=Ann (IT)\\, Miller,ou=people,dc=acme
objectClass: inetOrgPerson
uid: ann
cn: Ann (IT), Miller
sn: Miller
mail: ann@acme.example
userPassword: hers*

dn: cn=Bob,ou=people,dc=acme
objectClass: inetOrgPerson
uid: bob
cn: Bob
sn: Smith
userPassword: his

dn: cn=backend,ou=groups,dc=acme
objectClass: groupOfNames
cn: backend
member: cn=Ann (IT)\\, Miller,ou=people,dc=acme

dn: cn=developers,ou=groups,dc=acme
objectClass: groupOfNames
cn: developers
member: cn=backend,ou=groups,dc=acme
";

/// A running `slapd` that listens with and without TLS.
pub struct LdapServer {
    daemon: Daemon,
    plain: SocketAddr,
    tls: SocketAddr,
}

impl LdapServer {
    pub async fn start() -> LdapServer {
        LdapServer::start_with("").await
    }

    /// Starts a server with the additional entries in `ldif`.
    pub async fn start_with(ldif: &str) -> LdapServer {
        let dir = tempfile::tempdir().expect("temp dir");
        let root = dir.path().display().to_string();
        make_certificate(&root, "IP:127.0.0.1");
        std::fs::create_dir(dir.path().join("data")).expect("make a directory");
        let schemas = ["core", "cosine", "inetorgperson", "nis"];
        let schemas = schemas.map(|name| format!("include /etc/ldap/schema/{name}.schema\n"));
        let config = format!(
            "{}{AD_SCHEMA}modulepath /usr/lib/ldap\nmoduleload back_mdb\npidfile {root}/pid\n\
             TLSCertificateFile {root}/cert\nTLSCertificateKeyFile {root}/key\n\
             database mdb\ndirectory {root}/data\nsuffix \"dc=acme\"\nrootdn \"{ROOT_DN}\"\nrootpw \"{ROOT_PASSWORD}\"\n\
             access to attrs=userPassword by anonymous auth by * none\naccess to * by dn=\"{READER_DN}\" read by * none\n",
            schemas.concat()
        );
        let (file, entries) = (format!("{root}/slapd.conf"), format!("{root}/entries"));
        std::fs::write(&file, config).expect("write config");
        std::fs::write(&entries, format!("{ENTRIES}\n{ldif}")).expect("write entries");
        run_checked(Command::new("slapadd").args(["-f", &file, "-l", &entries]));
        let [plain, tls] = [0, 1].map(|_| free_port(Ipv4Addr::LOCALHOST));
        let mut command = Command::new("slapd");
        let listen = format!("ldap://{plain} ldaps://{tls}");
        let command = command.args(["-f", &file, "-h", &listen, "-d", "0"]);
        let daemon = Daemon::start(dir, command);
        let connect = || async { TcpStream::connect(tls).await.ok() };
        eventually("slapd listens", Duration::from_secs(60), connect).await;
        LdapServer { daemon, plain, tls }
    }

    pub fn plain(&self) -> String {
        format!("ldap://{}", self.plain)
    }

    pub fn tls_url(&self) -> String {
        format!("ldaps://{}", self.tls)
    }

    pub fn ca(&self) -> String {
        std::fs::read_to_string(self.daemon.path("cert")).expect("read the certificate")
    }

    /// Suspends the server, so that connections are accepted but get no response.
    pub fn pause(&self) {
        self.daemon.signal(Signal::STOP);
    }

    pub fn resume(&self) {
        self.daemon.signal(Signal::CONT);
    }

    pub async fn set_password(&self, dn: &str, password: &str) {
        self.set(dn, "userPassword", password).await;
    }

    /// Replaces all values of an attribute.
    pub async fn set(&self, dn: &str, attribute: &str, value: &str) {
        let mut ldap = self.connect_as_root().await;
        let set = ldap3::Mod::Replace(attribute, HashSet::from([value]));
        let changed = ldap
            .modify(dn, vec![set])
            .await
            .and_then(ldap3::LdapResult::success);
        changed.expect("change the entry");
    }

    pub async fn delete(&self, dn: &str) {
        let deleted = self.connect_as_root().await.delete(dn).await;
        deleted
            .and_then(ldap3::LdapResult::success)
            .expect("delete the entry");
    }

    async fn connect_as_root(&self) -> ldap3::Ldap {
        let (connection, mut ldap) = ldap3::LdapConnAsync::new(&self.plain())
            .await
            .expect("connect");
        Tasks::new().spawn(async move { drop(connection.drive().await) });
        ldap.simple_bind(ROOT_DN, ROOT_PASSWORD)
            .await
            .expect("log in");
        ldap
    }
}
