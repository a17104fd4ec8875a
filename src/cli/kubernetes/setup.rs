//! `roadstead credential-provider setup`: prints what a cluster needs to pull without pull secrets.

use std::path::PathBuf;

use serde_json::json;

use crate::agent::credential_provider::{PROVIDER_API, PROVIDER_NAME};
use crate::agent::host::Host;
use crate::cli::output;
use crate::cli::output::{Format, quoted};
use crate::client::Failure;
use crate::model::access::AccountName;
use crate::model::oci::RepositoryName;
use crate::model::validation::check_report_name;

/// The service account that the chart for consuming clusters creates, in the documented namespace.
const REPORTER: &str = "system:serviceaccount:roadstead-agent:roadstead-reporter";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Identities,
    Rbac,
    Kubelet,
}

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the Kubernetes cluster
    name: AccountName,
    /// Pull from this host (repeatable). The first is the audience of the tokens
    #[arg(long = "host", value_name = "HOST", required = true)]
    hosts: Vec<Host>,
    /// Trust this issuer, as `kubectl get --raw /.well-known/openid-configuration` shows it
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// Let each namespace pull from PREFIX/NAMESPACE
    #[arg(long, value_name = "PREFIX")]
    parent: RepositoryName,
    /// Use the keys in this file, if the registry cannot fetch them from the issuer
    #[arg(long, value_name = "FILE")]
    jwks: Option<PathBuf>,
    /// Print only this part
    #[arg(long, value_enum, value_name = "PART")]
    only: Option<Part>,
}

impl Args {
    fn identities(&self) -> String {
        let Args { name, parent, .. } = self;
        let mut trust = format!(
            "--issuer {} --audience {}",
            quoted(&self.issuer),
            quoted(self.hosts[0].as_str())
        );
        if let Some(path) = &self.jwks {
            trust += &format!(" --jwks {}", quoted(path));
        }
        let (pods, reporter) = (quoted(name.as_str()), quoted(&format!("{name}-reporter")));
        format!(
            "# CI identities: run these commands as a registry administrator.\n\
             roadstead ci add {pods} {trust} \\\n  --claim '/kubernetes.io/namespace=*' --grant '{parent}/*:pull-namespace'\n\
             roadstead ci add {reporter} {trust} \\\n  --claim sub={REPORTER} --grant '{parent}/*:pull' --grant '*:report'\n"
        )
    }

    fn rbac(&self) -> String {
        format!(
            "# RBAC rule: apply it to the cluster, unless you install the roadstead-agent chart.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{name: roadstead-token-audience}}
rules:
  - apiGroups: [\"\"]
    resources: [\"{}\"]
    verbs: [request-serviceaccounts-token-audience]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{name: roadstead-token-audience}}
roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: roadstead-token-audience}}
subjects:
  - {{apiGroup: rbac.authorization.k8s.io, kind: Group, name: \"system:nodes\"}}
",
            self.hosts[0]
        )
    }

    /// JSON is also YAML, so this suits the configuration files of all distributions.
    fn kubelet(&self) -> String {
        let hosts = Vec::from_iter(self.hosts.iter().flat_map(Host::spellings));
        let options = hosts.iter().map(|host| format!("--host={host}"));
        let provider = json!({
            "name": PROVIDER_NAME,
            "apiVersion": PROVIDER_API,
            "args": Vec::from_iter(["credential-provider".to_owned()].into_iter().chain(options)),
            "matchImages": hosts,
            "defaultCacheDuration": "0s",
            "tokenAttributes": {
                "serviceAccountTokenAudience": self.hosts[0].as_str(),
                "cacheType": "Token",
                "requireServiceAccount": true,
            },
        });
        let config = json!({
            "apiVersion": "kubelet.config.k8s.io/v1",
            "kind": "CredentialProviderConfig",
            "providers": [provider],
        });
        format!("{config:#}\n")
    }
}

pub fn run(args: &Args, format: Format) -> Result<(), Failure> {
    let refuse = |message: String| {
        Failure::refused(message, "see `roadstead credential-provider setup --help`")
    };
    check_report_name(args.name.as_str()).map_err(refuse)?;
    if !args.issuer.contains("://") {
        return Err(refuse(format!("the issuer {:?} is not a URL", args.issuer)));
    }
    let (identities, rbac, kubelet) = (args.identities(), args.rbac(), args.kubelet());
    let parts = json!({"identities": identities, "rbac": rbac, "kubelet": kubelet});
    let text = match args.only {
        Some(Part::Identities) => identities,
        Some(Part::Rbac) => rbac,
        Some(Part::Kubelet) => kubelet,
        None => format!(
            "{identities}\n{rbac}\n# Kubelet: add this provider to the file in --image-credential-provider-config, and keep the others.\n{kubelet}"
        ),
    };
    match format {
        Format::Json => output::json(&parts),
        Format::Table => output::print(&text),
    }
}
