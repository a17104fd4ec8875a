//! Ties a node's configuration to its Pod template.
//!
//! Kubernetes can accept a new ConfigMap and then reject the StatefulSet. The old Pods must still
//! start, so the chart copies the settings into their template. Only the list of regions comes from
//! the ConfigMap, because it changes without a restart.

/// The environment variable in the Pod template that contains the configuration.
const VARIABLE: &str = "CHART_CONFIG";
const LIST_PLACEHOLDER: &str = "\n# regions";

/// Returns the configuration of a node whose configuration file has the content `file`.
pub fn resolve(file: &[u8]) -> Vec<u8> {
    match std::env::var(VARIABLE) {
        Ok(pinned) if !pinned.is_empty() => {
            with_list(&pinned, &String::from_utf8_lossy(file)).into_bytes()
        }
        _ => file.to_vec(),
    }
}

/// Replaces the placeholder in `pinned` with the line of `file` that lists the regions.
fn with_list(pinned: &str, file: &str) -> String {
    let list = file.lines().find(|line| line.starts_with("regions = "));
    pinned.replacen(
        LIST_PLACEHOLDER,
        &format!("\n{}", list.unwrap_or_default()),
        1,
    )
}

#[test]
fn only_the_list_follows_the_file() {
    let file = "[cluster]\nnew = 2\nregions = [\"a=b:1\"]\n";
    assert_eq!(
        with_list("[cluster]\nold = 1\n# regions\n", file),
        "[cluster]\nold = 1\nregions = [\"a=b:1\"]\n"
    );
    assert_eq!(
        with_list("[cluster]\njoin = []\n", file),
        "[cluster]\njoin = []\n"
    );
}
