//! A read-only client for Harbor's v2 API.

use std::time::Duration;

use reqwest::{Client, StatusCode, redirect};
use secrecy::{ExposeSecret, SecretString};
use serde_json::Value;

use crate::cli::connection::RemoteRegistryArgs;
use crate::client::{Failure, error_chain};
use crate::transfer::translate::harbor_plan::{HarborSnapshot, Project};
use crate::util::http_client::{self, SystemRoots};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const PAGE_SIZE: usize = 100;
const MAX_PAGES: usize = 1000;

/// A client for one Harbor server.
pub struct HarborClient {
    http: Client,
    /// The API's base URL: `https://HOST/api/v2.0`.
    address: String,
    login: Option<(String, SecretString)>,
}

impl HarborClient {
    pub fn new(address: &str, login: &RemoteRegistryArgs) -> Result<HarborClient, Failure> {
        let http = http_client::external(&login.ca_for_connection()?, SystemRoots::Kept);
        let http =
            http.map_err(|error| Failure::failed("read --registry-cacert", error.as_ref()))?;
        let http = http
            .redirect(redirect::Policy::default())
            .timeout(REQUEST_TIMEOUT);
        let user = login.registry_user.clone();
        Ok(HarborClient {
            http: http
                .build()
                .map_err(|error| Failure::failed("create the HTTP client", &error))?,
            address: format!("{address}/api/v2.0"),
            login: user.zip(login.password()?),
        })
    }

    async fn get(&self, path: &str) -> Result<Value, Failure> {
        let mut request = self.http.get(format!("{}{path}", self.address));
        if let Some((user, password)) = &self.login {
            request = request.basic_auth(user, Some(password.expose_secret()));
        }
        let address = &self.address;
        let response = request.send().await.map_err(|error| {
            let message = format!("failed to connect to {address}: {}", error_chain(&error));
            Failure::no_server(message, "check the address and `--registry-cacert`")
        })?;
        let status = response.status();
        match status {
            StatusCode::OK => response.json().await.map_err(|error| {
                let message = format!(
                    "{address}{path} did not return a valid Harbor API response: {}",
                    error_chain(&error)
                );
                Failure::refused(
                    message,
                    "specify the address of the Harbor server, without a path",
                )
            }),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(Failure::refused(
                format!("access to {address}{path} was denied"),
                "log in as a Harbor administrator, for example with `--registry-user admin`",
            )),
            _ => Err(Failure::refused(
                format!("{address}{path} returned {status}"),
                "specify the address of the Harbor server, without a path",
            )),
        }
    }

    /// Fetches every page of a list.
    async fn get_all_pages(&self, path: &str) -> Result<Vec<Value>, Failure> {
        let (mut items, separator) = (Vec::new(), if path.contains('?') { '&' } else { '?' });
        for page in 1..=MAX_PAGES {
            let page = format!("{path}{separator}page={page}&page_size={PAGE_SIZE}");
            let Value::Array(page_items) = self.get(&page).await? else {
                return Ok(items);
            };
            let is_last = page_items.len() < PAGE_SIZE;
            items.extend(page_items);
            if is_last {
                return Ok(items);
            }
        }
        let reason = format!(
            "{}{path} exceeds the limit of {MAX_PAGES} pages",
            self.address
        );
        Err(Failure::other(
            reason,
            "delete unused entries in Harbor, then try again",
        ))
    }

    pub async fn replications(&self) -> Result<Vec<Value>, Failure> {
        self.get_all_pages("/replication/policies").await
    }

    /// Reads everything that the migration needs, calling `on_project` with each project's name.
    pub async fn snapshot(
        &self,
        mut on_project: impl FnMut(&str),
    ) -> Result<HarborSnapshot, Failure> {
        let mut snapshot = HarborSnapshot::default();
        for info in self.get_all_pages("/projects").await? {
            let id = info["project_id"].clone();
            on_project(info["name"].as_str().unwrap_or_default());
            let project_path = format!("/projects/{id}");
            let retention = info["metadata"]["retention_id"].as_str();
            snapshot.projects.push(Project {
                members: self
                    .get_all_pages(&format!("{project_path}/members"))
                    .await?,
                immutable_rules: self
                    .get_all_pages(&format!("{project_path}/immutabletagrules"))
                    .await?,
                retention: match retention {
                    Some(id) => self.get(&format!("/retentions/{id}")).await?,
                    None => Value::Null,
                },
                info,
            });
        }
        // `/robots` lists only system robots unless the query names a project.
        snapshot.robots = self.get_all_pages("/robots").await?;
        for project in &snapshot.projects {
            let id = &project.info["project_id"];
            let path = format!("/robots?q=Level%3Dproject%2CProjectID%3D{id}");
            snapshot.robots.extend(self.get_all_pages(&path).await?);
        }
        snapshot.users = self.get_all_pages("/users").await?;
        snapshot.quotas = self.get_all_pages("/quotas").await?;
        snapshot.replications = self.replications().await?;
        Ok(snapshot)
    }
}
