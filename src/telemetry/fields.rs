//! The fields of a log line, as the library writes them without colours. It paints each name also then, which shows in the
//! rate of requests: each has a line of twelve fields.

use std::error::Error;
use std::fmt;
use tracing::field::{Field, Visit};
use tracing_subscriber::field::{RecordFields, VisitOutput};
use tracing_subscriber::fmt::format::{DefaultFields, DefaultVisitor, FormatFields, Writer};

pub struct Fields;

impl<'a> FormatFields<'a> for Fields {
    fn format_fields<R: RecordFields>(&self, to: Writer<'a>, fields: R) -> fmt::Result {
        if to.has_ansi_escapes() {
            return DefaultFields::new().format_fields(to, fields);
        }
        let mut line = Line {
            to,
            is_empty: true,
            result: Ok(()),
        };
        fields.record(&mut line);
        line.result
    }
}

struct Line<'a> {
    to: Writer<'a>,
    is_empty: bool,
    result: fmt::Result,
}

impl Line<'_> {
    /// For what it escapes in its own way.
    fn by_library(&mut self, record: impl FnOnce(&mut DefaultVisitor)) {
        let mut library = DefaultVisitor::new(self.to.by_ref(), std::mem::take(&mut self.is_empty));
        record(&mut library);
        self.result = self.result.and(library.finish());
    }
}

impl Visit for Line<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.by_library(|library| library.record_str(field, value)),
            _ => self.record_debug(field, &value),
        }
    }

    fn record_error(&mut self, field: &Field, value: &(dyn Error + 'static)) {
        self.by_library(|library| library.record_error(field, value));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.by_library(|library| library.record_debug(field, value)),
            // Where a line of the crate `log` comes from is at its beginning already.
            name if name.starts_with("log.") => {}
            name => {
                let space = if std::mem::take(&mut self.is_empty) {
                    ""
                } else {
                    " "
                };
                for part in [space, name.strip_prefix("r#").unwrap_or(name)] {
                    self.result = self.result.and(self.to.write_str(part));
                }
                self.result = self.result.and(write!(self.to, "={value:?}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::proptest;

    fn logged(fields: impl for<'a> FormatFields<'a> + Send + Sync + 'static, text: &str) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let to = tracing_subscriber::fmt()
            .without_time()
            .with_ansi(false)
            .fmt_fields(fields);
        tracing::subscriber::with_default(to.with_writer(file.reopen().unwrap()).finish(), || {
            let error = anyhow::anyhow!("{text}").context("outer");
            let error: &dyn Error = error.as_ref();
            let _span = tracing::error_span!("request", id = 7, text).entered();
            tracing::warn!(text, shown = %text, error, r#type = true, log.line = 1, none = None::<u8>, "{text}");
            tracing::warn!(error, message = text);
        });
        std::fs::read_to_string(file).unwrap()
    }

    proptest! {
        #[test]
        fn a_line_is_that_of_the_library(text in "[a-z \"\\\\\n\x1b\u{9b}é]{0,12}") {
            let ours = logged(Fields, &text);
            assert!(ours.contains("request{id=7 text="), "{ours}");
            assert_eq!(ours, logged(DefaultFields::new(), &text));
        }
    }
}
