//! The cluster that `roadstead login` remembers.

use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::harness::admin::{push_small_image, put_policy, put_user};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster, ROADSTEAD};
use crate::harness::commands::{command, on_terminal, output_text};
use crate::harness::images::run;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a command on a blocking thread, with `home` as its configuration directory.
async fn run_in(home: &Path, line: &str) -> Output {
    let mut command = command(&Vec::from_iter(line.split(' ')));
    command.envs(["XDG_CONFIG_HOME", "DOCKER_CONFIG"].map(|name| (name, home)));
    command.current_dir(home);
    let task = tokio::task::spawn_blocking(move || run(&mut command));
    task.await.unwrap()
}

async fn succeeds_in(home: &Path, line: &str) -> String {
    let output = run_in(home, line).await;
    let text = output_text(&output);
    assert!(output.status.success(), "{line}: {text}");
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remembered_cluster_follows_the_membership() {
    let env = [("ROADSTEAD_DRILLS__ENABLED", "true")];
    let mut cluster = Cluster::start_with_accounts(3, &env).await;
    cluster.allow_error("permanently removed");
    push_small_image(&cluster, "team/app").await;
    let homes = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let [operator, developer, cron, misled] = homes.each_ref().map(|home| home.path());
    let file = |home: &Path| home.join("roadstead/default-cluster.json");
    let read = |home: &Path| std::fs::read_to_string(file(home)).unwrap();
    let removed = cluster.registry(2);
    let login = format!("login {removed} -u admin:{ADMIN_PASSWORD} --remember");
    for home in [operator, developer, cron, misled] {
        succeeds_in(home, &login).await;
    }
    let mut other: Value = serde_json::from_str(&read(misled)).unwrap();
    other["cluster_id"] = json!("another");
    std::fs::write(file(misled), other.to_string()).unwrap();

    let preview = "region add r4 --dry-run";
    let text = succeeds_in(operator, preview).await;
    assert!(text.contains("r4 will receive all"), "{text}");
    assert!(!text.contains("policy set"), "{text}");
    put_policy(&cluster.client(0), "team", json!({"copies": 2})).await;
    let text = succeeds_in(operator, preview).await;
    assert!(text.contains("policy set 'team' copies=all"), "{text}");

    let r4 = cluster.add_region("r4", "voter").await;
    let added = cluster.registry(r4);
    succeeds_in(operator, "status --wait-healthy --regions 4 --timeout 1m").await;
    assert!(read(operator).contains(&added));
    let text = succeeds_in(misled, "region list").await;
    assert!(text.contains("belongs to another cluster"), "{text}");
    assert!(!read(misled).contains(&added));

    succeeds_in(developer, "repo list").await;
    assert!(!read(developer).contains(&added), "the file is recent");
    let stored = std::fs::File::open(file(developer)).unwrap();
    stored.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    succeeds_in(developer, "repo list").await;
    assert!(read(developer).contains(&added));

    let first = cluster.registry(0);
    let remove = format!("region remove r3 --grace 0s --server {first}");
    succeeds_in(operator, &remove).await;
    cluster.wait_for_exit(2, TIMEOUT).await;
    cluster.wait_healthy(TIMEOUT).await;

    let before = read(cron);
    let mut permissions = std::fs::metadata(cron.join("roadstead"))
        .unwrap()
        .permissions();
    permissions.set_readonly(true);
    std::fs::set_permissions(cron.join("roadstead"), permissions).unwrap();
    let mut drill = Command::new(ROADSTEAD);
    if tempfile::tempfile_in(cron.join("roadstead")).is_ok() {
        // Root obeys the permissions of the directory only without this capability.
        drill = Command::new("setpriv");
        drill.args(["--bounding-set=-dac_override", ROADSTEAD]);
    }
    drill.args(["drill", "plan", "leader-move"]);
    drill.envs(["XDG_CONFIG_HOME", "DOCKER_CONFIG"].map(|name| (name, cron)));
    drill.env_remove("ROADSTEAD_SERVER").current_dir(cron);
    let task = tokio::task::spawn_blocking(move || run(&mut drill));
    let output = task.await.unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
    assert_eq!(read(cron), before);

    let text = succeeds_in(operator, "selftest").await;
    assert!(!text.contains(&removed), "{text}");
    assert!(succeeds_in(operator, "whoami").await.contains("admin"));
    let text = succeeds_in(operator, "logout").await;
    assert!(text.contains("no longer the default"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remembered_cluster_works_without_the_region_of_the_login() {
    let mut cluster = Cluster::start_with_accounts(2, &[]).await;
    put_user(&cluster.client(0), "ann", ADMIN_PASSWORD, &["team/*:admin"]).await;
    push_small_image(&cluster, "team/app").await;
    let home = tempfile::tempdir().unwrap();
    let new_shell = |line: &str| {
        let mut command = command(&Vec::from_iter(line.split(' ')));
        for variable in ["XDG_CONFIG_HOME", "DOCKER_CONFIG"] {
            command.env(variable, home.path());
        }
        command.current_dir(&home);
        command
    };
    let prints = |line: &str, expected: &str| {
        let text = output_text(&run(&mut new_shell(line)));
        assert!(text.contains(expected), "{line}: {text}");
    };
    let (first, second) = (cluster.registry(0), cluster.registry(1));
    let (login, file) = (
        format!("login {first} -u ann:{ADMIN_PASSWORD}"),
        home.path().join("roadstead/default-cluster.json"),
    );
    prints(&login, "Logged in");
    assert!(on_terminal(&mut new_shell(&login), "\n").contains("the default cluster"));
    assert!(!file.exists(), "nobody chose to remember it");
    assert!(on_terminal(&mut new_shell(&login), "y\n").contains(&second));
    prints("whoami", &first);
    let prompt = on_terminal(&mut new_shell("image delete team/app:v1"), "n\n");
    assert!(
        prompt.contains(&format!("cluster: http://{first}")),
        "{prompt}"
    );
    prints("whoami --server 127.0.0.1:1", "no server responded");
    prints(&format!("{login} --server {second}"), "only one");

    let dev_dir = home.path().join(".roadstead-dev");
    std::fs::create_dir(&dev_dir).unwrap();
    prints(
        "policy set team visibility=public",
        "has a development cluster",
    );
    std::fs::remove_dir(dev_dir).unwrap();

    prints("logout", "no longer the default");
    assert!(!file.exists());
    prints(&format!("{login} --remember"), &second);
    cluster.kill(0);
    prints("repo list", "team/app");
    // No other region can have a quorum, so the error must not recommend one.
    let text = output_text(&run(&mut new_shell("policy set team visibility=public")));
    assert!(
        text.contains("bring the other voters back online"),
        "{text}"
    );
    assert!(!text.contains("another region"), "{text}");
    prints(&format!("whoami --server {second}"), "team/*");
    prints(&format!("logout https://{second}"), "no longer the default");
    prints(
        &format!("whoami --server {second}"),
        "authentication required",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn login_warns_if_the_next_command_uses_another_address_or_account() {
    let cluster = Cluster::start_with_accounts(2, &[]).await;
    put_user(&cluster.client(0), "ann", ADMIN_PASSWORD, &[]).await;
    let (home, [first, second]) = (
        tempfile::tempdir().unwrap(),
        [0, 1].map(|i| cluster.registry(i)),
    );
    let both = format!("{first},{second}");
    for (variable, arguments, warning) in [
        ("", format!("{second} -u admin"), None),
        (
            &second[..],
            format!("{first} -u ann"),
            Some(format!("{second} as admin, because ROADSTEAD_SERVER")),
        ),
        (
            &both[..],
            format!("{first} -u ann"),
            Some(format!("{second} as admin")),
        ),
        (&both[..], "-u ann".to_owned(), None),
        ("", format!("{second} --remember -u admin"), None),
        (
            "",
            format!("{first} -u ann"),
            Some(format!("{second} as admin, because the default cluster")),
        ),
        ("", format!("{second} -u ann"), None),
    ] {
        let line = format!("login {arguments}:{ADMIN_PASSWORD}");
        let mut login = command(&Vec::from_iter(line.split(' ')));
        login.envs(["XDG_CONFIG_HOME", "DOCKER_CONFIG"].map(|name| (name, home.path())));
        login.envs((!variable.is_empty()).then_some(("ROADSTEAD_SERVER", variable)));
        let text = output_text(&run(login.current_dir(&home)));
        assert!(text.contains("Logged in"), "{line}: {text}");
        assert_eq!(
            text.contains("later commands"),
            warning.is_some(),
            "{line}: {text}"
        );
        assert!(
            text.contains(&warning.unwrap_or_default()),
            "{line}: {text}"
        );
    }
}
