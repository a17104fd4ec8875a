//! Escapes characters that would let untrusted text control a terminal or a shell, or forge output.
//!
//! The CLI's output functions, the node's log and the audit log escape all text.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fmt::Write;

/// Returns whether `c` is a C0 or C1 control, DEL, a Unicode line break or a bidirectional control.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Applies `escape` to each character that needs it. Allocates only if there is one.
fn replace(
    text: &str,
    needs_escape: impl Fn(char) -> bool,
    escape: fn(&mut String, char),
) -> Cow<'_, str> {
    // Without an early exit, the first check is vectorized.
    if text.bytes().fold(true, |is_plain, byte| {
        is_plain & matches!(byte, b' '..=b'~')
    }) || !text.contains(&needs_escape)
    {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        if needs_escape(c) {
            escape(&mut escaped, c)
        } else {
            escaped.push(c)
        }
    }
    Cow::Owned(escaped)
}

fn rust_escape(output: &mut String, c: char) {
    output.extend(c.escape_default());
}

/// Escapes text that must stay on one line, such as a table cell.
pub fn escape_line(text: &str) -> Cow<'_, str> {
    replace(text, is_unsafe, rust_escape)
}

/// Escapes text but keeps its newlines.
pub fn escape_text(text: &str) -> Cow<'_, str> {
    replace(text, |c| c != '\n' && is_unsafe(c), rust_escape)
}

/// Escapes the unsafe characters that JSON allows in strings, without changing any value.
pub fn escape_json(json: &str) -> Cow<'_, str> {
    replace(
        json,
        |c| c > ' ' && is_unsafe(c),
        |output, c| {
            // Writing to a string cannot fail.
            let _ = write!(output, "\\u{:04x}", u32::from(c));
        },
    )
}

/// Returns the text to append to a syntax error if the file has a non-breaking space, which looks
/// like an ordinary one.
pub(crate) fn non_breaking_space_hint(text: &str) -> String {
    let line = text.lines().position(|line| line.contains('\u{a0}'));
    line.map_or(String::new(), |line| {
        format!(
            "; line {} has a non-breaking space; replace it with a space",
            line + 1
        )
    })
}

/// Quotes `word`, if necessary, so that a POSIX shell reads it as one literal argument.
pub fn quoted(word: &(impl AsRef<OsStr> + ?Sized)) -> String {
    let text = word.as_ref().to_string_lossy();
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "/._-+=:@,".contains(c);
    if !text.is_empty() && text.chars().all(is_safe) {
        text.into_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\x1b[31m\r\n\t\0\x7f\u{9b}\u{202e}\u{2066}é日";

    #[test]
    fn control_characters_become_visible() {
        let escaped = r"a\u{1b}[31m\r\n\t\u{0}\u{7f}\u{9b}\u{202e}\u{2066}é日";
        assert_eq!(escape_line(HOSTILE), escaped);
        assert_eq!(escape_text(HOSTILE), escaped.replace(r"\n", "\n"));
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let json = serde_json::to_string(HOSTILE).unwrap();
        let escaped = escape_json(&json);
        assert!(!escaped.contains(is_unsafe), "{escaped}");
        assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), HOSTILE);
    }

    #[test]
    fn quotes_only_when_necessary() {
        assert_eq!(quoted("/a/b-c"), "/a/b-c");
        assert_eq!(quoted("/a b/it's"), r"'/a b/it'\''s'");
        assert_eq!(quoted("keep=a|b"), "'keep=a|b'");
        assert_eq!(quoted(""), "''");
    }
}
