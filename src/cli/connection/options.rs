//! The global options that select the servers and credentials, and the client built from them.
//!
//! With `--data-dir`, commands use the Unix socket in that directory, which needs no credentials.
//! Without that option or a server, they use the default cluster, if `login` has remembered one.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use reqwest::redirect;
use secrecy::SecretString;

use crate::cli::connection::default_cluster::DefaultCluster;
use crate::cli::connection::docker_config;
use crate::cli::connection::password::{password_from_stdin, prompt_password};
use crate::client::{Client, Credential, Failure};
use crate::model::policy::admission::CLI_PRODUCT;
use crate::net::server::admin_socket::socket_path;
use crate::util::locks::Locked;
use crate::util::unix_socket::socket_address;
use crate::util::{http_client, input_file, proxy};

const DEFAULT_SERVER: &str = "http://127.0.0.1:5000";
/// The data directory of `roadstead dev`.
pub(crate) const DEV_DIR: &str = "./.roadstead-dev";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Global options that select the server and the credentials.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Connection options")]
pub struct Connection {
    /// Connect to these registry addresses (comma-separated, tried in order) [default: the cluster that `login`
    /// remembered, or else http://127.0.0.1:5000]
    #[arg(
        long,
        global = true,
        env = "ROADSTEAD_SERVER",
        value_delimiter = ',',
        value_name = "URL"
    )]
    pub server: Vec<String>,
    /// Trust these CA certificates (PEM) instead of the system trust store
    #[arg(long, global = true, env = "ROADSTEAD_CACERT", value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// The contents of `cacert`. A command can build several clients, but a pipe can be read only once.
    #[arg(skip)]
    ca: Arc<OnceLock<String>>,
    /// The password of `user`, which is read only once for the same reason.
    #[arg(skip)]
    credential: Arc<OnceLock<Credential>>,
    /// The server that last responded to any client of this command.
    #[arg(skip)]
    responder: Arc<Mutex<String>>,
    /// The default cluster with its current addresses, which a read-only file may lack.
    #[arg(skip)]
    updated_cluster: Arc<OnceLock<DefaultCluster>>,
    /// Authenticate as this account; prompts for the password if it is omitted
    #[arg(
        short,
        long,
        alias = "username",
        global = true,
        value_name = "NAME[:PASSWORD]"
    )]
    user: Option<String>,
    /// Read the password for `--user` from the first line of stdin
    #[arg(long, global = true)]
    password_stdin: bool,
    /// Authenticate with the secret of a robot account or access key
    #[arg(long, global = true, env = "ROADSTEAD_TOKEN", hide_env_values = true)]
    token: Option<SecretString>,
    /// Connect to the local node that uses this data directory, without logging in. For `serve` and `dev`,
    /// store data in this directory [default for `dev`: ./.roadstead-dev]
    #[arg(long, global = true, value_name = "DIR", help_heading = None)]
    pub data_dir: Option<PathBuf>,
}

impl Connection {
    /// Builds the client. Without credentials on the command line, uses those that are stored for
    /// each server.
    pub fn open(self) -> Result<Client, Failure> {
        if let Some(dir) = &self.data_dir {
            return open_socket(dir);
        }
        self.open_as(self.credential()?)
    }

    /// Builds the client with a credential that was already read.
    pub fn open_as(&self, credential: Credential) -> Result<Client, Failure> {
        let servers = self.servers()?;
        let credentials = match credential {
            Credential::None => self.stored_credentials(&servers),
            explicit => vec![explicit; servers.len()],
        };
        let http = build_http_client(self.http_builder()?)?;
        Ok(Client::new(http, servers, credentials).sharing(self.responder.clone()))
    }

    /// Builds a client whose responses come only from its servers.
    pub(super) fn open_without_redirects(&self) -> Result<Client, Failure> {
        let http = self.http_builder()?.redirect(redirect::Policy::none());
        let client = self.open_as(self.credential()?)?;
        Ok(client.with_http(build_http_client(http)?))
    }

    /// Returns the server that last responded to this command.
    pub(super) fn responder(&self) -> Option<String> {
        Some(self.responder.locked().clone()).filter(|server| !server.is_empty())
    }

    /// Makes the rest of this command use `cluster` instead of the stored default cluster.
    pub(super) fn use_default_cluster(&self, cluster: DefaultCluster) {
        self.updated_cluster.get_or_init(|| cluster);
    }

    fn load_default_cluster(&self) -> Result<Option<DefaultCluster>, Failure> {
        match self.updated_cluster.get() {
            Some(cluster) => Ok(Some(cluster.clone())),
            None => DefaultCluster::load(),
        }
    }

    /// Returns the stored credential of each server. The login of the default cluster covers all of
    /// that cluster's addresses, except one that `--server` names and that has a login of its own.
    fn stored_credentials(&self, servers: &[String]) -> Vec<Credential> {
        let default = self.default_cluster();
        let shared = default.map(|it| docker_config::load(&it.servers[0]));
        let of = |server: &String| match &shared {
            Some(shared) if self.server.is_empty() => shared.clone(),
            shared => match (docker_config::load(server), shared) {
                (Credential::None, Some(shared)) => shared.clone(),
                (own, _) => own,
            },
        };
        servers.iter().map(of).collect()
    }

    /// Explains why a command without connection options would not use the login that has just been
    /// stored for `servers`. Returns `None` if it would, or if nothing selects a cluster.
    pub fn login_overridden_by(&self, servers: &[String]) -> Option<String> {
        let variable = |name: &str| std::env::var(name).ok().filter(|it| !it.is_empty());
        if variable("ROADSTEAD_TOKEN").is_some() {
            return Some(
                "later commands use ROADSTEAD_TOKEN instead of this login; unset the variable"
                    .to_owned(),
            );
        }
        let listed = variable("ROADSTEAD_SERVER");
        let (source, next_step) = match listed {
            Some(_) => (
                "ROADSTEAD_SERVER",
                "log in without HOST or `--server`, or change the variable",
            ),
            None => (
                "the default cluster",
                "log in with `--remember`, or pass `--server`",
            ),
        };
        let next = Connection {
            server: Vec::from_iter(
                listed
                    .iter()
                    .flat_map(|it| it.split(','))
                    .map(str::to_owned),
            ),
            ..self.clone()
        };
        let (addresses, default) = (next.servers().ok()?, next.default_cluster());
        if listed.is_none() && default.is_none() {
            return None;
        }
        let is_same_cluster = addresses.iter().any(|it| servers.contains(it))
            || default.is_some_and(|cluster| servers.iter().any(|it| cluster.has(it)));
        let stored = docker_config::load(&servers[0]);
        let credentials = next.stored_credentials(&addresses);
        let mut uses = addresses.iter().zip(&credentials);
        let (address, credential) =
            uses.find(|(_, it)| !is_same_cluster || !it.is_same_as(&stored))?;
        let login = match credential {
            Credential::User { name, .. } => format!("as {name}"),
            Credential::Token(_) => "with a stored token".to_owned(),
            Credential::None => "without a login".to_owned(),
        };
        Some(format!(
            "later commands connect to {address} {login}, because {source} selects that address; {next_step}"
        ))
    }

    /// Returns the default cluster, if all servers of this connection belong to it.
    pub fn default_cluster(&self) -> Option<DefaultCluster> {
        let cluster = self.load_default_cluster().ok()??;
        let servers = self.servers().ok()?;
        (self.data_dir.is_none() && servers.iter().all(|server| cluster.has(server)))
            .then_some(cluster)
    }

    /// Builds an HTTP client that opens a new connection for each request.
    pub fn unpooled_http(&self) -> Result<reqwest::Client, Failure> {
        build_http_client(self.http_builder()?.pool_max_idle_per_host(0))
    }

    /// Builds an HTTP client that trusts `--cacert` in addition to the system roots, as a
    /// container runtime does. A bucket or a load balancer usually has a public certificate.
    pub(crate) fn runtime_http(&self) -> Result<reqwest::Client, Failure> {
        self.runtime_http_with_pool(usize::MAX)
    }

    /// Like [`Self::runtime_http`], with a new connection for each request.
    pub(crate) fn unpooled_runtime_http(&self) -> Result<reqwest::Client, Failure> {
        self.runtime_http_with_pool(0)
    }

    fn runtime_http_with_pool(&self, max_idle: usize) -> Result<reqwest::Client, Failure> {
        let ca = self.ca()?;
        let http = http_client::external(&ca, http_client::SystemRoots::Kept);
        let http =
            http.map_err(|error| Failure::failed("create the HTTP client", error.as_ref()))?;
        let http = http.pool_max_idle_per_host(max_idle);
        // The build fails on a machine without system roots.
        build_http_client(http.redirect(redirect::Policy::custom(check_redirect)))
            .or_else(|_| self.unpooled_http())
    }

    /// Returns the contents of `--cacert`, or else the CA of the default cluster, or an empty string.
    pub fn ca(&self) -> Result<String, Failure> {
        let Some(path) = &self.cacert else {
            return Ok(self.default_cluster().map(|it| it.ca).unwrap_or_default());
        };
        // A file is read again, so that the programs that keep running follow a rotation of the CA.
        if let Some(pem) = self.ca.get().filter(|_| !path.is_file()) {
            return Ok(pem.clone());
        }
        let pem = input_file::read_to_string(path)
            .map_err(|error| Failure::file("read", path, &error))?;
        if pem.is_empty() {
            // An empty string would select the system roots instead.
            return Err(Failure::file(
                "read",
                path,
                &std::io::Error::other("the file is empty"),
            ));
        }
        self.ca.get_or_init(|| pem.clone());
        Ok(pem)
    }

    fn http_builder(&self) -> Result<reqwest::ClientBuilder, Failure> {
        let http = http_client::external(&self.ca()?, http_client::SystemRoots::Replaced);
        let path = self.cacert.clone().unwrap_or_default();
        let http = http
            .map_err(|error| Failure::file("read", &path, error.as_ref()))?
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(redirect::Policy::custom(check_redirect));
        let is_plain = self.servers()?.iter().all(|url| url.starts_with("http://"));
        // Skip the system trust store, so that plain HTTP works on a machine without one.
        Ok(if is_plain {
            http.tls_certs_only([])
        } else {
            http
        })
    }

    /// Returns the normalized `--server` URLs, or else those of the default cluster or the default server.
    pub fn servers(&self) -> Result<Vec<String>, Failure> {
        if !self.server.is_empty() {
            return self
                .server
                .iter()
                .map(|url| normalize_server_url(url))
                .collect();
        }
        let default = match self.data_dir {
            None => self.load_default_cluster()?,
            Some(_) => None,
        };
        match default {
            None => Ok(vec![DEFAULT_SERVER.to_owned()]),
            // The commands of the tutorial, and the hints that they print, have no `--server`.
            Some(cluster)
                if Path::new(DEV_DIR).exists() && !cluster.has(&DEFAULT_SERVER.to_owned()) =>
            {
                let name = cluster.addresses().remove(0);
                Err(Failure::refused(
                    format!(
                        "this directory has a development cluster, but the default cluster is {name}"
                    ),
                    format!(
                        "choose one with `--server {DEFAULT_SERVER}` or `--server {name}`, or set ROADSTEAD_SERVER"
                    ),
                ))
            }
            Some(cluster) => Ok(cluster.addresses()),
        }
    }

    /// Returns the addresses that registry clients use. With `--data-dir`, requires `--server`,
    /// because the socket does not reveal the public address.
    pub fn registries(&self) -> Result<Vec<String>, Failure> {
        if self.data_dir.is_some() && self.server.is_empty() {
            return Err(Failure::refused(
                "cannot determine the registry's public address from `--data-dir`",
                "add `--server URL` with the address that clients use",
            ));
        }
        self.servers()
    }

    /// Returns the credential given on the command line, reading or prompting for the password if
    /// necessary.
    pub fn credential(&self) -> Result<Credential, Failure> {
        if let Some(token) = &self.token {
            if self.user.is_some() {
                return Err(Failure::refused(
                    "`--user` cannot be used with `--token` or ROADSTEAD_TOKEN",
                    "remove one of the options, or unset the variable",
                ));
            }
            return Ok(Credential::Token(token.clone()));
        }
        let Some(user) = &self.user else {
            if self.password_stdin {
                let next_step = "specify the account with `--user NAME`";
                return Err(Failure::refused(
                    "`--password-stdin` requires `--user`",
                    next_step,
                ));
            }
            return Ok(Credential::None);
        };
        if let Some(credential) = self.credential.get() {
            return Ok(credential.clone());
        }
        let (name, password) = match user.split_once(':') {
            _ if self.password_stdin => (user.as_str(), password_from_stdin("the password")?),
            Some((name, password)) => (name, SecretString::from(password.to_owned())),
            None => (
                user.as_str(),
                prompt_password(&format!("Password for {user}: "))?,
            ),
        };
        let name = name.to_owned();
        Ok(self
            .credential
            .get_or_init(|| Credential::User { name, password })
            .clone())
    }
}

/// Follows a redirect unless it would disclose the credential.
///
/// reqwest omits the Authorization header only when the origin changes, and sends it again if the
/// new origin redirects to itself.
fn check_redirect(attempt: redirect::Attempt) -> redirect::Action {
    let target = attempt.url().origin();
    let is_target = |url: Option<&reqwest::Url>| url.is_some_and(|url| url.origin() == target);
    if is_target(attempt.previous().last()) && !is_target(attempt.previous().first()) {
        return attempt.error("refused a redirect that would send credentials to another server");
    }
    redirect::Policy::default().redirect(attempt)
}

/// Builds a client for the Unix socket of the node that uses `data_dir`.
fn open_socket(data_dir: &Path) -> Result<Client, Failure> {
    let dir = data_dir.display();
    let socket = socket_path(data_dir);
    match std::fs::metadata(&socket).map_err(|error| error.kind()) {
        Ok(_) => {}
        Err(std::io::ErrorKind::PermissionDenied) => {
            return Err(Failure::no_server(
                format!("permission denied: {dir} belongs to another user"),
                "run this command as the same user as the node, or as root",
            ));
        }
        Err(_) => {
            return Err(Failure::no_server(
                format!("no node is running with data directory {dir}"),
                "start the node, or set `--data-dir` to the data directory of a node running on this machine",
            ));
        }
    }
    let (address, dir_handle) =
        socket_address(&socket).map_err(|error| Failure::file("open", data_dir, &error))?;
    // The client can open connections until the command exits.
    std::mem::forget(dir_handle);
    let http = http_client::direct()
        .connect_timeout(CONNECT_TIMEOUT)
        .unix_socket(address);
    // The host name is a placeholder: every request goes to the socket.
    let servers = vec!["http://localhost".to_owned()];
    let http = build_http_client(http)?;
    Ok(Client::new(http, servers, vec![Credential::None]).named(format!("the node in {dir}")))
}

fn build_http_client(http: reqwest::ClientBuilder) -> Result<reqwest::Client, Failure> {
    let user_agent = format!("{CLI_PRODUCT}/{}", env!("CARGO_PKG_VERSION"));
    let built = http.user_agent(user_agent).build();
    built.map_err(|error| Failure::failed("create the HTTP client", &error))
}

/// Returns whether an address without a scheme, `host[:port][/path]`, is a loopback address.
pub(crate) fn is_loopback(address: &str) -> bool {
    reqwest::Url::parse(&format!("http://{address}")).is_ok_and(|url| proxy::is_loopback(&url))
}

/// Normalizes a server address to a URL with a scheme and no trailing slash.
pub fn normalize_server_url(url: &str) -> Result<String, Failure> {
    let full = match url.contains("://") {
        true => url.to_owned(),
        // Requests carry credentials, so only loopback addresses default to plain HTTP.
        false if is_loopback(url) => format!("http://{url}"),
        false => format!("https://{url}"),
    };
    match reqwest::Url::parse(&full) {
        Ok(parsed) if matches!(parsed.scheme(), "http" | "https") && parsed.has_host() => {
            Ok(full.trim_end_matches('/').to_owned())
        }
        _ => Err(Failure::refused(
            format!("invalid server address {url:?}"),
            "use a URL such as http://127.0.0.1:5000",
        )),
    }
}

#[cfg(test)]
mod tests {
    use reqwest::Method;
    use secrecy::ExposeSecret;

    use super::*;
    use crate::model::endpoint::{Access, endpoints};

    endpoints! {
        Direct: GET "/direct" {
            summary: "Report whether the request has credentials",
            access: Access::Anyone,
            response: bool,
        }
        Indirect: GET "/indirect" {
            summary: "Redirect within the server",
            access: Access::Anyone,
            response: bool,
        }
    }

    fn connection(user: Option<&str>, token: Option<&str>) -> Connection {
        Connection {
            server: vec!["127.0.0.1:5000/".to_owned()],
            cacert: None,
            ca: Arc::default(),
            credential: Arc::default(),
            responder: Arc::default(),
            updated_cluster: Arc::default(),
            user: user.map(str::to_owned),
            password_stdin: false,
            token: token.map(|token| token.to_owned().into()),
            data_dir: None,
        }
    }

    #[test]
    fn reads_the_ca_from_a_pipe_once() {
        use std::io::Write;
        use std::os::fd::AsRawFd;

        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(b"certificate").unwrap();
        drop(writer);
        let mut first = connection(None, None);
        first.cacert = Some(format!("/dev/fd/{}", reader.as_raw_fd()).into());
        let second = first.clone();
        assert_eq!(first.ca().unwrap(), "certificate");
        assert_eq!(second.ca().unwrap(), "certificate");
    }

    #[test]
    fn follows_the_rotation_of_a_ca_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut connection = connection(None, None);
        connection.cacert = Some(file.path().to_owned());
        for certificate in ["old", "new"] {
            std::fs::write(&file, certificate).unwrap();
            assert_eq!(connection.ca().unwrap(), certificate);
        }
    }

    #[test]
    fn infers_missing_scheme() {
        let client = connection(None, None).open().unwrap();
        assert_eq!(client.servers(), ["http://127.0.0.1:5000"]);
        for (input, expected) in [
            ("localhost:5000", "http://localhost:5000"),
            ("[::1]:5000/", "http://[::1]:5000"),
            ("registry.example", "https://registry.example"),
            ("10.0.0.5:5000", "https://10.0.0.5:5000"),
            ("localhost.example", "https://localhost.example"),
            ("http://registry.example", "http://registry.example"),
        ] {
            assert_eq!(normalize_server_url(input).unwrap(), expected);
        }
        assert!(normalize_server_url("ftp://x").is_err());
        assert!(normalize_server_url("http://").is_err());
    }

    #[test]
    fn password_may_contain_colon() {
        match connection(Some("ann:a:b"), None).credential().unwrap() {
            Credential::User { name, password } => {
                assert_eq!((name.as_str(), password.expose_secret()), ("ann", "a:b"));
            }
            other => panic!("{other:?}"),
        }
        let token = connection(None, Some("hunter2")).credential().unwrap();
        assert!(
            connection(Some("ann:a"), Some("hunter2"))
                .credential()
                .is_err()
        );
        assert!(!format!("{token:?}").contains("hunter2"));
    }

    #[test]
    fn sends_credential_only_to_configured_servers() {
        let client = connection(Some("ann:secret"), None).open().unwrap();
        let has_authorization = |url: &str| {
            let request = client.request(Method::GET, url).build().unwrap();
            request.headers().contains_key("authorization")
        };
        assert!(has_authorization("http://127.0.0.1:5000/v2/"));
        assert!(!has_authorization("http://127.0.0.1:50001/v2/"));
        assert!(!has_authorization("http://127.0.0.2:5000/v2/"));
    }

    #[tokio::test]
    async fn redirect_target_never_receives_identity_token() {
        use axum::response::Redirect;
        use axum::routing::get;
        let serve = async |routes: axum::Router| {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            crate::util::tasks::Tasks::new()
                .spawn(async { axum::serve(listener, routes).await.unwrap() });
            url
        };
        let echo =
            async |headers: http::HeaderMap| headers.contains_key("authorization").to_string();
        let routes = axum::Router::new()
            .route("/direct", get(echo))
            .route("/indirect", get(async || Redirect::temporary("/direct")));
        let target = serve(routes).await;
        let forward = move |uri: http::Uri| {
            std::future::ready(Redirect::temporary(&format!("{target}{uri}")))
        };
        let mut connection = connection(Some(":identity-token"), None);
        connection.server = vec![serve(axum::Router::new().fallback(forward)).await];
        let client = connection.open().unwrap();
        assert_eq!(client.send(Direct {}).await, Ok(false));
        let failure = client.send(Indirect {}).await.unwrap_err();
        assert!(
            failure.message().contains("refused a redirect"),
            "{failure:?}"
        );
    }

    #[tokio::test]
    async fn socket_of_a_killed_node_is_named_by_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let socket = socket_path(dir.path());
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        drop(std::os::unix::net::UnixListener::bind(socket).unwrap());
        let client = open_socket(dir.path()).unwrap();
        let failure = client.send(Direct {}).await.unwrap_err();
        let expected = format!(
            "no server responded (the node in {}: ",
            dir.path().display()
        );
        assert!(failure.message().starts_with(&expected), "{failure:?}");
    }
}
