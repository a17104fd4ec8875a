//! Carries the observations of the installers to the reporter.
//!
//! Each installer keeps its observation in a Lease that has its Pod's name, and is deleted with that
//! Pod. The reporter therefore needs neither the host's network nor its files.

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::{Value, json};

use crate::agent::kubernetes::api_server::ApiServer;
use crate::agent::kubernetes::running::items;
use crate::agent::observation::Observation;

/// The environment variables with the name and the UID of the installer's Pod.
const POD_VARIABLES: [&str; 2] = ["CHART_POD_NAME", "CHART_POD_UID"];
const ANNOTATION: &str = "roadstead/observation";

fn leases() -> anyhow::Result<String> {
    let namespace = ApiServer::own_namespace()?;
    Ok(format!(
        "apis/coordination.k8s.io/v1/namespaces/{namespace}/leases"
    ))
}

/// The Lease of this installer.
pub struct Lease {
    pod: String,
    uid: String,
}

impl Lease {
    /// Returns `None` unless the agent chart runs this process.
    pub fn own() -> Option<Lease> {
        let [pod, uid] = POD_VARIABLES.map(|name| std::env::var(name).ok());
        Some(Lease {
            pod: pod?,
            uid: uid?,
        })
    }

    pub async fn publish(&self, observation: &Observation) -> anyhow::Result<()> {
        // The kubelet renews the token, so it is read again each time.
        let server = ApiServer::in_cluster().map_err(anyhow::Error::msg)?;
        let server = server.ok_or_else(|| anyhow::anyhow!("this is not a Pod"))?;
        let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {
            "name": self.pod,
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": self.pod, "uid": self.uid}],
            "annotations": {ANNOTATION: serde_json::to_string(observation)?},
        }});
        let path = format!("{}/{}", leases()?, self.pod);
        server.call(Method::PATCH, &path, &lease).await.map(drop)
    }
}

/// Returns the observations in this Pod's namespace, by the name of the installer's Pod.
pub async fn read_all(server: &ApiServer) -> anyhow::Result<BTreeMap<String, Observation>> {
    let list = server.call(Method::GET, &leases()?, &Value::Null).await?;
    let parse = |lease: &Value| {
        let metadata = &lease["metadata"];
        let observation =
            serde_json::from_str(metadata["annotations"][ANNOTATION].as_str()?).ok()?;
        Some((metadata["name"].as_str()?.to_owned(), observation))
    };
    Ok(items(&list["items"]).filter_map(parse).collect())
}
