//! Example policies, both common and difficult, with their exact translations and the tags that
//! each translation deletes.
//!
//! The expected translations are `keep` values: comma-separated `INCLUDE!EXCLUDE:LIMIT` rules,
//! under which a tag is deleted unless a rule keeps it.

use serde_json::{Value, json};

use crate::transfer::translate::document::rules;
use crate::transfer::translate::tests::fixtures::{
    Image, deleted, ecr_rule, harbor_policy, harbor_rule,
};
use crate::transfer::translate::translated::{PLACEHOLDER, render};
use crate::util::input_file;

const COUNT: &str = "imageCountMoreThan";
const AGE: &str = "sinceImagePushed";

/// Asserts that `file` translates to `keep` for `repository` and deletes the expected tags.
///
/// `images` are over 90 days old and listed oldest first. `a+b` has two tags, and `-a` must be
/// deleted.
#[track_caller]
fn check(file: &Value, repository: &str, keep: &str, images: &str) {
    let translated = rules(&file.to_string()).unwrap();
    assert_eq!(
        translated.keep_for(repository).trim_end_matches(",@images"),
        keep,
        "{file}"
    );
    let expected: Vec<&str> = images
        .split(' ')
        .filter_map(|tag| tag.strip_prefix('-'))
        .collect();
    let image = |(pushed, tags): (u64, &str)| Image {
        tags: tags
            .trim_start_matches('-')
            .split('+')
            .map(|tag| (tag.to_owned(), pushed))
            .collect(),
        pushed,
        pulled: 0,
    };
    let images: Vec<Image> = (1..).zip(images.split(' ')).map(image).collect();
    assert_eq!(
        deleted(&translated, repository, &images),
        expected,
        "{file}"
    );
}

/// Asserts that the reported differences contain `text`, or that there are none if it is empty.
#[track_caller]
fn check_reported(file: &Value, text: &str) {
    let differences = rules(&file.to_string()).unwrap().differs.join("\n");
    assert!(
        differences.contains(text) && differences.is_empty() == text.is_empty(),
        "{file}: {differences}"
    );
}

#[test]
fn harbor_rules_keep_whole_images() {
    for (tags, template, keep, images, reported) in [
        ("prod", "always", "prod,*:newest=1", "1.4.2+prod -a b", ""),
        (
            "!{dev,pr-*}",
            "always",
            "!dev|pr-*,*:newest=1",
            "v1 -dev pr-1",
            "",
        ),
        (
            "**",
            "nDaysSinceLastPull",
            "*:pulled=5d,*:newest=1",
            "-a b",
            "",
        ),
        (
            "v[0-9]*",
            "latestPushedK",
            "v?*,*:newest=1",
            "v1 -a b",
            "v[0-9]*",
        ),
        (
            "v*",
            "latestPulledN",
            "v*,*:newest=1",
            "v1 -a b",
            "latestPulledN",
        ),
        ("**", "latestPulledN", "all", "a b", "latestPulledN"),
    ] {
        let file = harbor_policy(&[
            harbor_rule("**", tags, template, 5),
            harbor_rule("**", "**", "latestPushedK", 1),
        ]);
        check(&file, PLACEHOLDER, keep, images);
        check_reported(&file, reported);
    }
}

#[test]
fn harbor_rules_respect_scope_and_schedule() {
    let last_one = |scope| harbor_rule(scope, "**", "latestPushedK", 1);
    let file = harbor_policy(&[last_one("cache")]);
    check(&file, "PREFIX/web", "all", "v1 v2 v3");
    check_reported(&file, "'keep=*:newest=1,@images'");

    let file = harbor_policy(&[last_one("!base")]);
    check(&file, "PREFIX/web", "*:newest=1", "-v1 v2");
    check(&file, "PREFIX/base", "all", "v1 v2");
    assert_eq!(
        rules(&file.to_string()).unwrap().policies[0].prefix,
        "PREFIX/base"
    );

    let mut file = harbor_policy(&[last_one("**"), harbor_rule("web", "v*", "always", 0)]);
    check(&file, "PREFIX/web", "*:newest=1,v*", "v1 -a b");
    check(&file, "PREFIX/cache", "*:newest=1", "-v1 -a b");
    file["trigger"]["settings"]["cron"] = "".into();
    check(&file, "PREFIX/cache", "all", "v1 a b");
    check_reported(&file, "no schedule");
}

#[test]
fn ecr_rules_apply_by_priority() {
    for (tags, count_type, keep, images) in [
        (
            "prod",
            COUNT,
            "prod*:newest=9,!prod*:newest=1",
            "1.4.2+prod -a b",
        ),
        (
            "v,release",
            COUNT,
            "v*|release*,!v*|release*:newest=1",
            "v1+release-1 -a b",
        ),
        ("pr-*", AGE, "pr-*:pushed=9d,!pr-*:newest=1", "a -pr-1"),
        ("v", "unknown", "v*,!v*:newest=1", "v1 -a b"),
    ] {
        let file =
            json!({"rules": [ecr_rule(2, "any", COUNT, 1), ecr_rule(1, tags, count_type, 9)]});
        check(&file, PLACEHOLDER, keep, images);
    }
}

#[test]
fn reads_ecr_api_response_with_bom_and_crlf() {
    let policy =
        json!({"rules": [ecr_rule(1, "pr-*", COUNT, 14), ecr_rule(2, "untagged", AGE, 14)]});
    let response = json!({"repositoryName": "app", "lifecyclePolicyText": policy.to_string()});
    let text = format!("\u{feff}{response:#}\n").replace('\n', "\r\n");
    let text = String::from_utf8(input_file::decode(text.as_bytes()).unwrap()).unwrap();
    assert_eq!(
        render(&rules(&text).unwrap()),
        "roadstead policy set 'PREFIX' 'keep=pr-*:newest=14,!pr-*,@images' untagged=14d\n\n\
         Add --dry-run to list the tags that a command would delete.\n"
    );
}

#[test]
fn gitlab_counts_only_the_tags_that_it_may_delete() {
    let (keep_regex, hashes) = ("name_regex_keep", "[0-9a-f]{7}");
    for (key, value, keep, images, reported) in [
        (
            "older_than",
            json!("90d"),
            "latest,!latest:newest=1,*:pushed=90d",
            "-a b latest",
            "",
        ),
        ("older_than", json!("1 year"), "all", "a b", "older_than"),
        ("enabled", json!(false), "all", "a b", "disabled"),
        ("keep_n", json!("10"), "latest,!latest:newest=10", "a b", ""),
        ("keep_n", json!("ten"), "all", "a b", "keep_n"),
        (
            "name_regex",
            json!("pr-.*"),
            "latest,pr-*:newest=1,!pr-*",
            "a -pr-1 pr-2",
            "",
        ),
        ("name_regex", json!(null), "all", "a b", ""),
        (
            "name_regex_delete",
            json!(hashes),
            "all",
            "v1.0 abc1234 def5678",
            hashes,
        ),
        (
            keep_regex,
            json!("v.*"),
            "latest,v*,!latest|v*:newest=1",
            "-a b v1",
            "",
        ),
        (
            keep_regex,
            json!("(?:main|r-.+)"),
            "latest,main|r-?*,!latest|main|r-?*:newest=1",
            "r-1 -a b",
            "",
        ),
        (
            keep_regex,
            json!(r"v\d+\.\d+"),
            "latest,v?*.?*,!latest|v?*.?*:newest=1",
            "v1.0 -a b",
            keep_regex,
        ),
        (keep_regex, json!("[a&&b]"), "all", "a b", keep_regex),
        (keep_regex, json!("("), "all", "a b", keep_regex),
    ] {
        let mut policy = json!({"cadence": "1d", "enabled": true, "keep_n": 1, "name_regex": ".*"});
        policy[key] = value;
        let file = json!({"container_expiration_policy": policy});
        check(&file, PLACEHOLDER, keep, images);
        check_reported(&file, reported);
    }
}

#[test]
fn zot_searches_tags_and_uses_the_first_matching_entry() {
    let last_one = json!({"mostRecentlyPushedCount": 1});
    for (entries, keep, images) in [
        (
            json!([{"patterns": ["^v", "-prod$"]}]),
            "v*|*-prod",
            "v1.0 eu-prod -a",
        ),
        (
            json!([{"patterns": ["^v.*"]}, last_one]),
            "v*,!v*:newest=1",
            "-a b v1",
        ),
        (
            json!([{"patterns": ["^v[0-9]+"]}, last_one]),
            "v?*,!v?*:newest=1",
            "v1 -a b",
        ),
        (
            json!([{"Patterns": ["v2.*"]}, {"PulledWithin": "721h"}]),
            "*v2*,*:pulled=31d",
            "dev2 -a",
        ),
        (
            json!([{"mostRecentlyPulledCount": 1, "pushedWithin": "1h"}]),
            "all",
            "a b",
        ),
    ] {
        let file = json!({"policies": [{"repositories": ["infra/**"], "KeepTags": entries}]});
        check(&file, "infra/app", keep, images);
        check(&file, "other", "all", "a b");
    }
}

#[test]
fn zot_settings_that_prevent_deletion_are_honored_and_reported() {
    let config = json!({"storage": {"retention": {"policies": [
        {"repositories": []},
        {"repositories": ["t/**"], "keepTags": [{"mostRecentlyPushedCount": 1}]},
    ]}}});
    check(&config, "t/prod-eu", "*:newest=1", "-a b");
    check_reported(&config, "deleteUntagged");
    for (path, key, value, reported) in [
        ("", "gc", json!(false), "gc is"),
        ("", "subPaths", json!({"/t": {}}), "subPaths /t"),
        ("/retention", "dryRun", json!(true), "dryRun"),
        (
            "/retention/policies/0",
            "repositories",
            json!(["t/prod*"]),
            "policy 1",
        ),
        (
            "/retention/policies/1",
            "deleteUntagged",
            json!(false),
            "is off",
        ),
        (
            "/retention/policies/1",
            "keepUntagged",
            json!({"pulledWithin": "1h"}),
            "keepUntagged",
        ),
    ] {
        let mut file = config.clone();
        file["storage"].pointer_mut(path).unwrap()[key] = value;
        check(&file, "t/prod-eu", "all", "a b");
        check_reported(&file, reported);
    }
}

#[test]
fn rejects_invalid_file_with_cause() {
    for (text, cause) in [
        ("{}", "no Harbor"),
        ("[]", "no Harbor"),
        (r#"{"rules": [1]}"#, "no Harbor"),
        ("no json", "line 1"),
        (r#"{"lifecyclePolicyText": "{"}"#, "lifecyclePolicyText"),
        (r#"{"rules": [{"selection": {}}]}"#, "rulePriority"),
        (
            r#"{"rules": [{"rulePriority": 1, "selection": {}}]}"#,
            "tagStatus",
        ),
    ] {
        assert!(rules(text).unwrap_err().contains(cause), "{text}");
    }
}

#[test]
fn detects_gitlab_policy_without_cadence() {
    let policy = r#"{"enabled": true, "keep_n": 5, "name_regex_delete": "dev-.*"}"#;
    let translated = crate::transfer::translate::rules(policy).unwrap();
    let printed = crate::transfer::translate::render(&translated);
    assert!(printed.contains("dev-*:newest=5"), "{printed}");
}
