//! Reads the lines of a file from its end, so that the newest lines of a log cost no more to read
//! when the log is long.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;

/// The number of bytes in one read.
const CHUNK_BYTES: u64 = 1 << 20;

/// Calls `visit` with each line of `file`, from the last to the first, until it breaks. Lines lack
/// their line feed, so the last line of a file that ends with one is empty.
pub(crate) fn visit_lines(
    file: &File,
    mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> io::Result<()> {
    let mut end = file.metadata()?.len();
    // The end of a line that begins before `end`.
    let mut rest = Vec::new();
    while end > 0 {
        let start = end.saturating_sub(CHUNK_BYTES);
        let mut chunk = vec![0; (end - start) as usize];
        file.read_exact_at(&mut chunk, start)?;
        chunk.append(&mut rest);
        let mut lines = chunk.split(|byte| *byte == b'\n');
        if start > 0 {
            rest.extend(lines.next().unwrap_or_default());
        }
        if lines.rev().try_for_each(&mut visit).is_break() {
            break;
        }
        end = start;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const CHUNK: usize = CHUNK_BYTES as usize;

    fn last_lines(text: &str, limit: usize) -> Vec<String> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let mut lines = Vec::new();
        let visit = |line: &[u8]| {
            lines.push(String::from_utf8(line.to_vec()).unwrap());
            if lines.len() == limit {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        };
        visit_lines(&file, visit).unwrap();
        lines
    }

    #[test]
    fn lines_stay_whole_wherever_a_chunk_ends() {
        // The boundary moves through a short line, its line feeds and a character of two bytes.
        for length in (CHUNK - 8..=CHUNK).chain([2 * CHUNK + 1]) {
            let text = format!("\nfirst\naéb\n{}\n", "x".repeat(length));
            let expected = Vec::from_iter(text.rsplit('\n'));
            assert!(last_lines(&text, usize::MAX) == expected, "{length}");
        }
    }

    #[test]
    fn an_unfinished_line_counts_and_an_empty_file_has_none() {
        assert_eq!(last_lines("a\nb", usize::MAX), ["b", "a"]);
        assert!(last_lines("", usize::MAX).is_empty());
    }

    #[test]
    fn a_break_ends_the_reading() {
        let text = format!("{}\na\nb\nc", "x".repeat(CHUNK));
        assert_eq!(last_lines(&text, 2), ["c", "b"]);
    }
}
