//! Finds the settings that expose passwords or secrets, unless the operator has opted in.
//!
//! 0.8.0 accepted them, so they stop a node only in a cluster that is new or finalized.

use crate::blobs::Backend;
use crate::node::config::node::Config;
use crate::util::proxy;

/// Returns the problem if clients would send their passwords to this node over a network without TLS.
pub(crate) fn plain_http(config: &Config) -> Option<String> {
    let address = config.registry_listen;
    let mut urls = config.external_urls.iter();
    let is_protected = address.ip().to_canonical().is_loopback()
        || config.registry_tls.is_some()
        || urls.any(|url| url.starts_with("https:"));
    (config.accounts && !config.allow_plain_http && !is_protected).then(|| {
        format!(
            "registry.listen is {address} without TLS, which exposes passwords to the network; set \
             registry.cert and registry.key, or list the https:// URL of a TLS proxy in \
             registry.external_urls, or accept the risk with registry.allow_plain_http = true"
        )
    })
}

/// Returns the problem if the node would reach a bucket directly, because a proxy variable is invalid.
pub(crate) fn bypassed_proxy(config: &Config) -> Option<String> {
    let error = proxy::check_environment().err()?;
    let has_bucket = matches!(config.store, Some(Backend::Bucket(_))) || config.arbiter.is_some();
    has_bucket.then(|| {
        format!("{error}, so requests to the bucket bypass the proxy; correct or unset it")
    })
}

/// Returns the problems that prevent a new cluster with this configuration.
pub(crate) fn of_new_cluster(config: &Config) -> Vec<String> {
    let lacks_shared_key =
        config.listed_nodes.len() > 1 && config.key_file().is_none() && !config.allow_unencrypted;
    let missing_key = lacks_shared_key.then(|| {
        "cluster.regions lists several nodes, but they have no key to encrypt the stored secrets; \
         save the output of `openssl rand -base64 32` in a file, and set secrets.key_file to a copy \
         of it on every node, or accept the risk with secrets.allow_unencrypted = true"
            .to_owned()
    });
    let plain_http = plain_http(config).filter(|_| config.role.serves_registry());
    plain_http
        .into_iter()
        .chain(missing_key)
        .chain(bypassed_proxy(config))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::config::draft::Draft;

    const NODE: &str = "[node]\nregion = 'r1'\ndata_dir = '/nonexistent'\n";

    fn config(file: &str) -> Config {
        let mut draft = Draft::default();
        let problems = draft.add_file("test".as_ref(), format!("{NODE}{file}").as_bytes());
        assert_eq!(problems, []);
        draft.check("test").unwrap()
    }

    #[test]
    fn plain_http_beyond_loopback_needs_a_tls_proxy_or_the_opt_in() {
        for (settings, is_unsafe) in [
            ("", false),
            ("listen = '[::1]:5000'", false),
            ("listen = ':5000'", true),
            ("listen = '192.0.2.1:5000'", true),
            ("listen = ':5000'\ntrusted_proxies = ['10.0.0.0/8']", true),
            ("listen = ':5000'\nexternal_urls = ['http://a']", true),
            ("listen = ':5000'\nexternal_urls = ['https://a']", false),
            ("listen = ':5000'\ncert = 'c'\nkey = 'k'", false),
            ("listen = ':5000'\nallow_plain_http = true", false),
        ] {
            let file = format!("[cluster]\nbootstrap = true\n[registry]\n{settings}");
            let problems = of_new_cluster(&config(&file));
            assert_eq!(problems.len(), usize::from(is_unsafe), "{settings}");
        }
        let witness = "role = 'witness'\n[cluster]\njoin = ['a:1']\n[registry]\nlisten = ':5000'";
        assert!(of_new_cluster(&config(witness)).is_empty());
    }

    #[test]
    fn several_nodes_need_a_key_or_the_opt_out() {
        for (regions, secrets, is_unsafe) in [
            ("'r1=a:1'", "", false),
            ("'r1=a:1', 'r2=b:1'", "", true),
            ("'r1=a:1', 'r1=b:1'", "", true),
            ("'r1=a:1', 'r2=b:1'", "key_file = 'key'", false),
            ("'r1=a:1', 'r2=b:1'", "allow_unencrypted = true", false),
        ] {
            let file = format!(
                "[cluster]\nregions = [{regions}]\njoin_secret_file = 's'\n[secrets]\n{secrets}"
            );
            let problems = of_new_cluster(&config(&file));
            assert_eq!(problems.len(), usize::from(is_unsafe), "{file}");
        }
    }
}
