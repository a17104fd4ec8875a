//! Reads the commands, expected outputs and test directives of a guide, and compares outputs.

use std::sync::LazyLock;

use regex::Regex;

/// A step of the scenario.
#[derive(Clone, Debug)]
pub enum Step {
    /// Commands to run on a machine.
    Run(usize, Vec<String>),
    /// Lines expected in the output, in order. `…` matches any text.
    Expect(Vec<String>),
    /// The text of a `<!-- test: … -->` comment.
    Directive(String),
}

pub fn machine(word: &str) -> usize {
    let number = word.trim_end_matches(',').strip_prefix('r').unwrap();
    number.parse::<usize>().unwrap() - 1
}

pub fn steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let (mut lines, mut follows_commands) = (page.lines(), false);
    while let Some(line) = lines.next() {
        if let Some(text) = line.strip_prefix("<!-- test: ") {
            steps.push(Step::Directive(text.trim_end_matches(" -->").to_owned()));
        }
        let Some(info) = line.strip_prefix("```") else {
            continue;
        };
        let block: Vec<String> = lines
            .by_ref()
            .take_while(|line| *line != "```")
            .map(str::to_owned)
            .collect();
        let words: Vec<&str> = info.split(' ').collect();
        match words[..] {
            ["sh", "on", region] => steps.push(Step::Run(machine(region), commands(&block))),
            ["text"] if follows_commands => steps.push(Step::Expect(block)),
            // These blocks are examples that the test does not run.
            [_] => {}
            _ => panic!("unknown code block type {info:?}"),
        }
        follows_commands = words.len() > 1 || follows_commands && info == "text";
    }
    steps
}

/// Returns the commands in a block. A command includes its continuation lines and here-document.
fn commands(block: &[String]) -> Vec<String> {
    let joined = block.join("\n").replace("\\\n", " ");
    let (mut commands, mut lines) = (Vec::new(), joined.lines());
    while let Some(line) = lines.next() {
        let mut command = normalize_whitespace(line);
        if line.ends_with("<<'END'") {
            let document: Vec<&str> = lines.by_ref().take_while(|line| *line != "END").collect();
            command = format!("{command}\n{}\nEND", document.join("\n"));
        }
        commands.push(command);
    }
    commands
}

fn normalize_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Replaces the numbers, sizes, durations and IDs in `line`, which differ between runs.
pub fn without_values(line: &str) -> String {
    static VALUE: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(
            r"\b[0-9a-f]{8,}\b|\brs[a-z]_[\w-]+|[0-9]+(\.[0-9]+)?( (B|[KMGT]iB|ms|s|min|h)\b)?",
        )
        .unwrap()
    });
    VALUE.replace_all(line, "#").into_owned()
}

/// Returns whether `line` starts with `expected`, in which `…` matches any text.
pub fn line_matches(line: &str, expected: &str) -> bool {
    let line = normalize_whitespace(line);
    let mut at = 0;
    for (n, part) in normalize_whitespace(expected)
        .split('…')
        .map(str::trim)
        .enumerate()
    {
        match line[at..].find(part) {
            Some(found) if n > 0 || found == 0 => at += found + part.len(),
            _ => return false,
        }
    }
    true
}

#[test]
fn expected_lines_match_by_prefix_and_wildcard() {
    assert!(line_matches("r1      voter  up   0    -", "r1  voter  up"));
    assert!(line_matches("HEALTHY  leader r2", "HEALTHY  leader …"));
    assert!(!line_matches("NOT HEALTHY  leader r2", "HEALTHY  leader …"));
    assert!(line_matches("a token for r2 (24 h)", "a … (24 h)"));
    assert_eq!(
        without_values("r1 up 0.4 ms 38 GiB e7e1ac5bbdf364e2"),
        "r# up # # #"
    );
}
