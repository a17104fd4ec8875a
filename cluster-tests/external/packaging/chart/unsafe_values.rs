//! The chart refuses unsafe values with a remedy, and renders an opt-out only where a node needs it.

use std::process::Output;

use super::{HELM_BINARIES, IMAGE, JOB_TOKEN, TEMPLATE, extract_config, helm_with_binary};
use crate::harness::commands::output_text;
use crate::harness::images::run;

const KEY: &str = "cluster.keyFileSecret=key";
const HTTPS: &str = "registry.externalUrls={https://r.example.com}";
const INGRESS: &str = "ingress.enabled=true,ingress.hosts={a.example.com,b.example.com}";
const TLS_FOR_ALL: &str = "ingress.tls[0].secretName=tls";
const TLS_FOR_B: &str = "ingress.tls[0].hosts={b.example.com}";
const PLAIN: &str = "registry.allowPlainHttp=true";
const UNENCRYPTED: &str = "cluster.allowUnencryptedSecrets=true";
const PROXIES: &str = "registry.trustedProxies={10.244.0.0/16}";
const POLICY: &str = "networkPolicy.enabled=true";
const FROM_PROXIES: &str = "networkPolicy.registryFrom[0].ipBlock.cidr=10.9.0.0/24";
const WITNESS: &str = "cluster.bootstrap=false,cluster.role=witness,cluster.join={r2:5010},\
                       cluster.joinTokenSecret=join,peer.advertise=r1:5010";
const LOCATION: &str = "backup.location=s3://backups/registry";

/// Renders a single region with each Helm version.
fn render(settings: &[&str]) -> [Output; 2] {
    HELM_BINARIES.map(|helm| {
        let mut template = helm_with_binary(helm, &TEMPLATE);
        let required = [IMAGE, "cluster.region=r1,cluster.bootstrap=true"];
        for setting in required.iter().chain(settings) {
            template.args(["--set", setting]);
        }
        run(&mut template)
    })
}

#[test]
fn unsafe_values_are_refused_with_a_remedy() {
    let no_key = "--set cluster.keyFileSecret=";
    let plain = "would send their passwords over plain HTTP";
    let forged = "list only your proxies in networkPolicy.registryFrom";
    let extra_proxies = "extraConfig.registry.trusted_proxies={10.244.0.0/16}";
    let env_proxies =
        "extraEnv[0].name=ROADSTEAD_REGISTRY__TRUSTED_PROXIES,extraEnv[0].value=10.244.0.0/16";
    let refused: &[(&[&str], &str)] = &[
        (&[HTTPS], no_key),
        (&[HTTPS, "cluster.allowUnencryptedSecrets=false"], no_key),
        (&[HTTPS, KEY, "extraConfig.secrets.key_file="], no_key),
        (&[KEY], plain),
        (&[KEY, "service.type=LoadBalancer"], plain),
        (&[KEY, INGRESS], plain),
        (&[KEY, INGRESS, TLS_FOR_B], plain),
        (&[KEY, "httpRoute.enabled=true"], plain),
        (&[KEY, "registry.externalUrls={https://a,http://b}"], plain),
        (
            &[KEY, INGRESS, TLS_FOR_ALL, "service.type=LoadBalancer"],
            "Set service.type=ClusterIP",
        ),
        (&[KEY, HTTPS, PROXIES], forged),
        (&[KEY, HTTPS, PROXIES, POLICY], forged),
        (&[KEY, HTTPS, PROXIES, FROM_PROXIES], forged),
        (&[KEY, HTTPS, extra_proxies], forged),
        (&[KEY, HTTPS, env_proxies], forged),
        (&[KEY, HTTPS, LOCATION], "--set backup.enabled=true"),
    ];
    for (settings, remedy) in refused {
        for output in render(settings) {
            let text = output_text(&output);
            assert!(!output.status.success(), "{settings:?} was accepted");
            assert!(text.contains(remedy), "{settings:?}: {text}");
        }
    }
}

#[test]
fn safe_values_render_only_the_settings_that_they_need() {
    let both = r#"external_urls = ["https://a.example.com","https://b.example.com"]"#;
    let mixed = r#"external_urls = ["https://b.example.com","http://a.example.com"]"#;
    let listed = r#"external_urls = ["https://r.example.com"]"#;
    let (plain, unencrypted) = ("allow_plain_http = true", "allow_unencrypted = true");
    let wildcard = "ingress.tls[0].hosts={*.example.com}";
    let accepted: &[(&[&str], &[&str])] = &[
        (&[KEY, INGRESS, TLS_FOR_ALL], &[both]),
        (&[KEY, INGRESS, wildcard], &[both]),
        (&[KEY, INGRESS, TLS_FOR_ALL, HTTPS], &[listed]),
        (&[KEY, INGRESS, TLS_FOR_B, PLAIN], &[mixed]),
        (&[KEY, "registry.tlsSecret=tls"], &[]),
        (&[KEY, WITNESS], &[]),
        (&[PLAIN, UNENCRYPTED], &[plain, unencrypted]),
        // The previous release rejects these keys, so an opt-out without effect is not rendered.
        (&[KEY, HTTPS, PLAIN, UNENCRYPTED], &[listed]),
        (&[HTTPS, "extraConfig.secrets.key_file=/key"], &[listed]),
        (&[KEY, HTTPS, PROXIES, POLICY, FROM_PROXIES], &[listed]),
        (&[KEY, HTTPS, LOCATION, "recovery.enabled=true"], &[listed]),
        (
            &[KEY, HTTPS, LOCATION, JOB_TOKEN, "backup.enabled=true"],
            &[listed],
        ),
    ];
    for (settings, expected) in accepted {
        for output in render(settings) {
            let text = output_text(&output);
            assert!(output.status.success(), "{settings:?}: {text}");
            let config = extract_config(&text);
            let lines = config
                .lines()
                .filter(|line| line.starts_with("allow_") || line.starts_with("external_urls"));
            assert_eq!(Vec::from_iter(lines), *expected, "{settings:?}");
        }
    }
}

#[test]
fn audit_entries_are_logged_unless_turned_off() {
    for (setting, line) in [
        ("log.level=info", "audit = true"),
        ("log.audit=false", "audit = false"),
    ] {
        for output in render(&[KEY, HTTPS, setting]) {
            let config = extract_config(&output_text(&output));
            assert!(config.contains(line), "{setting}: {config}");
        }
    }
}
