//! An upstream logs in to Azure Container Registry with a workload identity. `cluster-tests/acr`
//! has the mock of Azure and the steps.

use std::process::Command;

use crate::harness::images::run_checked;
use crate::harness::tools::go_daemon;

#[test]
fn azures_sdk_and_roadstead_log_in_to_the_same_mock() {
    run_checked(
        Command::new("unshare")
            .args([
                "--net",
                "--mount",
                "--pid",
                "--fork",
                "--kill-child",
                "--mount-proc",
            ])
            .arg(go_daemon("azure-sdk/bin/python").get_program())
            .args([
                "-B",
                concat!(env!("CARGO_MANIFEST_DIR"), "/cluster-tests/acr/login.py"),
            ])
            .arg(env!("CARGO_BIN_EXE_roadstead")),
    );
}
