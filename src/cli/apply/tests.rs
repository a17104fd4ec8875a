//! Tests of the configuration file's parser and writer.

use std::path::Path;

use proptest::prelude::*;
use serde_json::{Value, json};

use crate::api::types::{Configuration, ConfigurationProblem};
use crate::cli::apply::file::File;
use crate::cli::apply::yaml::to_yaml;
use crate::util::input_file;
use crate::util::terminal::escape_text;

const GUIDE: &str = include_str!("../../../docs/administer/gitops.md");

fn example() -> &'static str {
    let (_, rest) = GUIDE.split_once("```yaml\n").unwrap();
    rest.split_once("```").unwrap().0
}

/// Parses the content of a file, as `apply` does.
fn parse_saved(content: &str) -> File {
    let text = input_file::decode(content.as_bytes()).unwrap();
    File::parse(str::from_utf8(&text).unwrap()).unwrap()
}

/// Parses the YAML that `dump` prints for `value`.
fn round_trip(value: &Value) -> Value {
    json!(parse_saved(&escape_text(&to_yaml(value).unwrap())).configuration)
}

#[test]
fn documented_example_has_every_section_and_matches_the_schema() {
    let configuration = json!(File::parse(example()).unwrap().configuration);
    assert_eq!(configuration.as_object().unwrap().len(), 9);
    let schema = json!(schemars::schema_for!(Configuration));
    let (mut compiler, mut schemas) = (boon::Compiler::new(), boon::Schemas::new());
    compiler.add_resource("apply.json", schema).unwrap();
    let schema = compiler.compile("apply.json", &mut schemas).unwrap();
    schemas.validate(&configuration, schema).unwrap();
    for invalid in [
        json!({"user": {}}),
        json!({"users": {"ann": {"password": "literal"}}}),
        json!({"policies": {"team": {"kep": "v*"}}}),
        json!({"webhooks": {"ci": {}}}),
    ] {
        assert!(schemas.validate(&invalid, schema).is_err(), "{invalid}");
    }
}

#[test]
fn byte_order_mark_and_crlf_make_no_difference() {
    let text = "# comment\nwebhooks:\n  ci:\n    ca: |\n      a\n      b\n    url: x\n";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for text in [text, windows.as_str()] {
        let file = parse_saved(text);
        assert_eq!(file.configuration.webhooks["ci"].ca, "a\nb\n");
        for (field, line) in [("url", 7), ("omitted", 3)] {
            let problem = ConfigurationProblem {
                path: ["webhooks", "ci", field].map(str::to_owned).into(),
                message: "bad".to_owned(),
            };
            let expected = format!("line {line}: webhooks.ci.{field}: bad");
            assert_eq!(file.describe(&problem), expected);
        }
    }
}

#[test]
fn syntax_errors_name_the_line_and_quote_no_secret() {
    for text in [
        "users:\n  ann:\n    password: hunter2\n",
        "users:\n  ann:\n    password: {hunter2: 1}\n",
        "users:\n  ann:\n    password: {env: A, file: b}\n",
        "users:\n  ann:\n    pasword: hunter2\n",
        "users:\n  ann: {}\n  ann: {}\n",
        "users: {}\ngroups: {}\nusers: {}\n",
    ] {
        let error = File::parse(text).err().unwrap();
        assert!(error.contains("line 3"), "{text}: {error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn common_syntax_errors_name_the_fix() {
    for (text, fix) in [
        ("groups:\n  a:\n    grants: [*:pull]\n", "in quotes"),
        ("groups:\n  a:\n  b:\n", "or {}"),
        ("groups:\n  a:\n    grants:\n", "or []"),
    ] {
        let error = File::parse(text).err().unwrap();
        assert!(error.contains(fix), "{text}: {error}");
    }
}

#[test]
fn only_a_file_without_sections_is_blank() {
    for text in ["", "\u{feff}", "# nothing\n", "{}"] {
        assert!(parse_saved(text).is_blank(), "{text:?}");
    }
    assert!(!File::parse("users: {}").unwrap().is_blank());
}

#[test]
fn reads_secret_files_and_skips_only_optional_missing_ones() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("a"), " value \r\n").unwrap();
    let text = "users:\n  a: {password: {file: a}}\n  b: {password: {file: b, optional: true}}\n";
    let file = File::parse(text).unwrap();
    let secrets = file.read_secrets(directory.path()).unwrap();
    assert_eq!(json!(secrets), json!({"file:a": " value "}));
    let problems = file.read_secrets(Path::new("/nonexistent")).unwrap_err();
    assert_eq!(problems.len(), 1);
    assert!(file.describe(&problems[0]).starts_with("line 2: "));
}

#[test]
fn dump_retains_characters_that_the_terminal_output_escapes() {
    for text in ["a\tb\nc\n", "a\u{1b}b", "a\u{200f}b", "\u{202e}\u{feff}é"] {
        let value = json!({"users": {text: {"grants": [text]}}});
        assert_eq!(round_trip(&value), value);
    }
}

proptest! {
    #[test]
    fn written_yaml_parses_to_the_same_configuration(
        name in "[ -~]{1,8}|no|null|<<|1",
        text in "(?s).{1,12}|true|~|1e3|0x1",
    ) {
        let value = json!({
            "groups": {"empty": {}},
            "policies": {name.clone(): {"keep": text.clone(), "ack": 2}},
            "users": {name: {"grants": [text], "password": {"env": "A", "optional": true}}},
        });
        prop_assert_eq!(round_trip(&value), value);
    }
}

#[test]
fn accepts_one_anchor_for_many_teams_and_a_trailing_marker() {
    let teams: String = (0..300).map(|n| format!("  team{n}: *t\n")).collect();
    let file = File::parse(&format!(
        "policies:\n  base: &t {{quota: 1GB}}\n{teams}---\n"
    ));
    assert_eq!(file.unwrap().configuration.policies.len(), 301);
    let error = File::parse("policies:\n\u{a0} a: {}\n")
        .map(drop)
        .unwrap_err();
    assert!(error.contains("line 2 has a non-breaking space"), "{error}");
}

#[test]
fn quoted_numbers_and_booleans_are_accepted() {
    let text = "replication:\n  a: {remote: r.example, flatten: \"2\", overwrite: 'true'}\n";
    let rule = &File::parse(text).unwrap().configuration.replication["a"];
    assert_eq!((rule.flatten, rule.overwrite), (2, true));
}

#[test]
fn tag_patterns_that_look_like_other_types_stay_text() {
    for pattern in ["on", "007", "1_000", "0X1F"] {
        let file = File::parse(&format!("policies:\n  a: {{keep: {pattern}}}\n")).unwrap();
        assert_eq!(json!(file.configuration.policies["a"])["keep"], pattern);
    }
}
