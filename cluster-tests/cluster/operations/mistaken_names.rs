//! Gives each command that takes a name the mistakes that users make. None is a silent success.

use crate::harness::admin::{push_small_image, put_user};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{command, on_terminal, output_text};
use crate::harness::images::run;

const HOST: &str = "registry.example.com";

/// Each command, and its correct name. `{}` stands for the name, and `#` for the number of the case.
const COMMANDS: &str = "\
image list {}                                    | team/app
image find {}                                    | team/app:v1
image find app --prefix {}                       | team
image where {}                                   | team/app:v1
image findings {}                                | team/app:v1
image wait {} --regions r1                       | team/app:v1
image copy {} other/a#                           | team/app:v1
image delete {} --dry-run                        | team/app:v1
image pin {} --regions r1                        | team/app:v1
image block {} --dry-run                         | team/app:v1
image unblock {}                                 | team/app:v1
image pulls {}                                   | team/app:v1
image pulls {}                                   | team/app
repo show {}                                     | team/app
repo untagged {}                                 | team/app
repo delete {} --dry-run                         | team/app
tag history {}                                   | team/app:v1
tag rollback {} --to 0                           | team/app:v1
undelete {}                                      | team/app:v1
recycle-bin list {}                              | team/*
recycle-bin empty {} --yes                       | team/*
policy show {}                                   | team
policy set {} quota-tags=99                      | team
policy unset {} quota-tags                       | team
signer add s# --prefix {} --trusted-root ROOT --issuer https://i.example --identity a@i.example | team
retention plan {}                                | team
retention run {} --yes                           | team
hold set {} --until 2099-01-01                   | team/app:v1
hold end {}                                      | team/app:v1
usage {}                                         | team
user add u# --grant {}:pull --new-password-stdin | team/*
user import HTPASSWD --grant {}:pull --dry-run   | team/*
user ungrant ann {}                              | team/*
user grant ann {}:pull                           | team/*
group add g# --grant {}:pull                     | team/*
group ungrant devs {}                            | team/*
group grant devs {}:pull                         | team/*
robot create r# --grant {}:pull                  | team/*
robot ungrant ci {}                              | team/*
robot grant ci {}:pull                           | team/*
access-key create k# --grant {}:pull             | team/*
ci add c# --issuer https://127.0.0.1:1 --audience a --claim n=# --grant {}:pull | team/*
upstream pin {}                                  | team/app:v1
upstream unpin {}                                | team/app:v1
webhook add w# http://127.0.0.1:1 --prefix {}    | team
scanner add s# http://127.0.0.1:1 --prefix {}    | team
image copy team/app:v1 {}                        | team/app:v2";

/// Returns the mistaken forms of `name`, each with the texts of which the output must have one.
fn mistakes(name: &str, local: &str) -> Vec<(String, Vec<String>)> {
    // The command does what was meant, or prints the right name.
    let corrected = |name: &str| {
        let forms = [
            "using {} instead",
            "did you mean {}",
            "did you mean '{}",
            " {} -",
            " '{}' -",
            " {}:pull -",
            " '{}:pull' -",
            " {} other/",
            " {} quota",
        ];
        Vec::from_iter(forms.map(|form| form.replace("{}", name)))
    };
    let mut cases = vec![
        (format!("{HOST}/{name}"), corrected(name)),
        (format!("{local}/{name}"), corrected(name)),
        (name.replace("team", "taem"), corrected(name)),
    ];
    if name != "team" {
        let prefix = name.replace("/app", "").replace("/*", "");
        let said = ["team is a prefix", "'team/*", "is a new name"].map(str::to_owned);
        cases.push((prefix, said.into()));
    }
    if !name.contains(':') {
        cases.push(("team/app:v1".to_owned(), corrected("team/app")));
    }
    cases
}

/// Returns what a command prints in its own words for `mistake`: its result for the right image, or
/// that nothing matched.
fn own_words(command: &str, mistake: &str) -> &'static str {
    let is_resolvable = mistake.contains("team/app");
    match Vec::from_iter(command.split(' ').take(2))[..] {
        ["image", "block"] if is_resolvable => "  team/app:v1",
        ["image", "unblock"] if is_resolvable => "no block of sha256:",
        ["image", "pulls"] if is_resolvable => "no successful pull",
        ["image", "block" | "unblock" | "pulls"] => "does not exist",
        ["image", "find"] if !is_resolvable => "no images match",
        ["policy", "unset"] => "covers no repository",
        ["recycle-bin", _] if mistake == "taem/*" => "no repository in taem/*",
        _ => "next: this argument applies to all images",
    }
}

async fn start() -> (Cluster, impl Fn(&str) -> std::process::Command) {
    let urls = format!("https://{HOST}");
    let cluster =
        Cluster::start_with_accounts(1, &[("ROADSTEAD_REGISTRY__EXTERNAL_URLS", &urls)]).await;
    push_small_image(&cluster, "team/app").await;
    push_small_image(&cluster, "team/web").await;
    put_user(
        &cluster.client(0),
        "ann",
        ADMIN_PASSWORD,
        &["team/web:pull"],
    )
    .await;
    let login = format!("--server {} -u admin:{ADMIN_PASSWORD}", cluster.servers());
    let as_admin = move |line: &str| {
        command(&Vec::from_iter(
            line.split_whitespace().chain(login.split(' ')),
        ))
    };
    (cluster, as_admin)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_notices_a_mistaken_name() {
    let (cluster, as_admin) = start().await;
    for line in ["group add devs", "robot create ci --grant team/*:pull"] {
        assert!(run(&mut as_admin(line)).status.success(), "{line}");
    }
    let file = |name: &str, text: &str| {
        std::fs::write(cluster.dir().join(name), text).unwrap();
        cluster.dir().join(name).display().to_string()
    };
    let (password, root) = (file("password", ADMIN_PASSWORD), file("root", "{}"));
    let htpasswd = file("htpasswd", &format!("bob:$2y$05${}", "a".repeat(53)));
    let (mut case, mut silent) = (0, Vec::new());
    for (template, name) in COMMANDS.lines().map(|row| row.split_once(" | ").unwrap()) {
        for (mistake, expected) in mistakes(name, &cluster.registry(0)) {
            case += 1;
            let line = template
                .replace("{}", &mistake)
                .replace('#', &case.to_string());
            let line = line.replace("ROOT", &root).replace("HTPASSWD", &htpasswd);
            let output = run(as_admin(&line).stdin(std::fs::File::open(&password).unwrap()));
            let text = output_text(&output);
            assert!(!text.contains(ADMIN_PASSWORD), "{text}");
            let mut accepted = expected
                .iter()
                .map(String::as_str)
                .chain([own_words(template, &mistake)]);
            if !accepted.any(|it| text.contains(it)) {
                silent.push(format!("{line}\n{text}"));
            }
        }
    }
    assert!(silent.is_empty(), "{}", silent.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_keeps_its_literal_name_unless_the_user_accepts_another() {
    let (cluster, as_admin) = start().await;
    let text = |line: &str| output_text(&run(&mut as_admin(line)));
    let policies = || text("policy show -o json");
    let freeze = format!("policy set {HOST}/team frozen=true");
    assert!(
        text(&freeze)
            .contains("covers no repository yet, because it starts with this registry's host")
    );
    assert!(policies().contains(&format!("\"{HOST}/team\"")) && !policies().contains("\"team\""));
    text(&format!("policy unset {HOST}/team frozen"));
    assert!(on_terminal(&mut as_admin(&freeze), "y\n").contains("team covers 2 repositories"));
    assert!(!policies().contains(HOST) && policies().contains("\"team\""));

    let file = cluster.dir().join("registry.yaml");
    std::fs::write(
        &file,
        format!(
            "policies:\n  {HOST}/team: {{frozen: true}}\ngroups:\n  a: {{grants: ['team:pull']}}\n"
        ),
    )
    .unwrap();
    let applied = text(&format!("apply --yes -f {}", file.display()));
    assert!(
        applied.contains("did you mean team?") && applied.contains("'team/*:pull'"),
        "{applied}"
    );
    assert!(policies().contains(HOST));

    assert!(
        text("policy set other frozen=true -o json").contains("other covers no repository yet")
    );
    for (line, unwanted) in [
        ("repo delete team/wbe:v1 --yes", "team/web"),
        ("image delete team", "team:latest"),
        ("policy unset taem frozen", "did you mean"),
    ] {
        assert!(!text(line).contains(unwanted), "{line}");
    }

    // A repository whose name starts with the host is not a mistake.
    push_small_image(&cluster, &format!("{HOST}/old")).await;
    assert!(text(&format!("repo show {HOST}/old")).starts_with(&format!("{HOST}/old: 1 tag")));

    let ann = cluster.client(0).logged_in("ann", ADMIN_PASSWORD);
    for (name, count, suggestion) in [
        ("team/*", 1, None),
        ("team/apq", 0, None),
        ("team/wbe", 0, Some("team/web")),
    ] {
        let found = ann
            .json(&format!("/api/v1/names?name={name}"))
            .await
            .unwrap();
        assert_eq!(
            (found["repositories"].as_u64(), found["suggestion"].as_str()),
            (Some(count), suggestion),
            "{name}"
        );
    }
}
