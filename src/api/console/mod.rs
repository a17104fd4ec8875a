//! Serves the web console's static files at `/` on the registry listener.
//!
//! The files in `app/` are embedded in the binary unchanged, with no build step. The console uses
//! `/api/v1` like any other client. Its content security policy forbids scripts from, and requests
//! to, any other origin.

use std::collections::BTreeMap;
use std::io;
use std::io::Write;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::api::types::PolicySpec;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

macro_rules! files {
    ($($name:literal)*) => { [$(($name, include_bytes!(concat!("app/", $name)).as_slice()),)*] };
}

/// The embedded files, by their path under `/console/`.
const FILES: &[(&str, &[u8])] = &files! {
    "index.html" "style.css" "icon.svg" "main.js" "api.js" "ui.js" "words.js" "map.js" "land.js" "access.js"
    "audit.js" "config.js" "drills.js" "history.js" "image.js" "images.js" "policies.js" "regions.js" "risk.js" "storage.js"
    "upstreams.js" "usage.js" "webhooks.js"
    "badges.js" "deletion.js" "recycle-bin.js" "helm.js" "pager.js" "promote.js" "tags.js"
    "attention.js" "password.js" "permissions.js" "retention.js"
    "attachments.js" "findings.js" "holds.js" "impact.js" "in-use.js" "networks.js" "policy-preview.js" "policy-value.js" "replication.js" "search.js"
    "blocks.js" "comparison.js" "pins.js" "pull-command.js" "menu.js" "outlook.js" "pulls.js"
    "health.js" "levels.js" "map-layout.js" "region-links.js" "region-state.js" "symbols.js"
    "address.js" "dialog.js"
    "add-region.js" "region.js" "region-actions.js" "region-figures.js" "tolerance.js"
    "drill-report.js" "gc.js" "passes.js" "scrub.js"
    "access-check.js" "access-plan.js"
    "vendor/preact-htm.js"
};

/// A static file, prepared for serving with and without gzip.
struct File {
    plain: Bytes,
    /// Compressed on the first request, so that startup does not wait for it.
    gzipped: OnceLock<Bytes>,
    /// A checksum of the content, with which browsers revalidate their cache.
    etag: HeaderValue,
    content_type: HeaderValue,
}

impl File {
    fn new(name: &str, bytes: Bytes) -> io::Result<File> {
        let etag = format!("\"{:08x}\"", crc32fast::hash(&bytes));
        let content_type = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/javascript; charset=utf-8",
        };
        Ok(File {
            plain: bytes,
            gzipped: OnceLock::new(),
            etag: HeaderValue::try_from(etag).map_err(io::Error::other)?,
            content_type: HeaderValue::from_static(content_type),
        })
    }

    fn gzipped(&self) -> &Bytes {
        self.gzipped.get_or_init(|| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
            let gzipped = encoder
                .write_all(&self.plain)
                .and_then(|()| encoder.finish());
            gzipped.expect("writing to memory cannot fail").into()
        })
    }

    fn respond(&self, request_headers: &HeaderMap) -> Response {
        let header_contains = |name, needle: &str| {
            let values = request_headers.get_all(name).iter();
            let mut values = values.filter_map(|value| value.to_str().ok());
            values.any(|value| value.contains(needle))
        };
        let is_cached = header_contains(
            header::IF_NONE_MATCH,
            self.etag.to_str().unwrap_or_default(),
        );
        let mut response = match (is_cached, header_contains(header::ACCEPT_ENCODING, "gzip")) {
            (true, _) => StatusCode::NOT_MODIFIED.into_response(),
            (false, false) => self.plain.clone().into_response(),
            (false, true) => {
                let gzipped = (header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
                ([gzipped], self.gzipped().clone()).into_response()
            }
        };
        let headers = response.headers_mut();
        headers.insert(header::ETAG, self.etag.clone());
        headers.insert(header::CONTENT_TYPE, self.content_type.clone());
        for (name, value) in [
            (header::CACHE_CONTROL, "no-cache"),
            (header::VARY, "accept-encoding"),
            (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

/// Returns the JavaScript module that describes the policy keys.
fn policy_keys() -> Bytes {
    let entries = PolicySpec::documented_keys()
        .map(|(key, help)| serde_json::json!([key, [help.values, help.description]]));
    let entries: serde_json::Value = entries.collect();
    format!("export default Object.fromEntries({entries});\n").into()
}

fn serve(files: &BTreeMap<&str, File>, name: &str, request_headers: &HeaderMap) -> Response {
    match files.get(name) {
        Some(file) => file.respond(request_headers),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Returns the router for `/` and the files under `/console/`.
pub fn router() -> io::Result<Router> {
    let files = FILES
        .iter()
        .map(|(name, bytes)| (*name, Bytes::from_static(bytes)))
        .chain([("policy-keys.js", policy_keys())])
        .map(|(name, bytes)| Ok((name, File::new(name, bytes)?)));
    let files: Arc<BTreeMap<&str, File>> = Arc::new(files.collect::<io::Result<_>>()?);
    let index_files = files.clone();
    let index =
        move |headers: HeaderMap| async move { serve(&index_files, "index.html", &headers) };
    let file = move |Path(name): Path<String>, headers: HeaderMap| async move {
        serve(&files, &name, &headers)
    };
    Ok(Router::new()
        .route("/", get(index))
        .route("/console/{*name}", get(file)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path as FilePath;

    use super::*;
    use crate::model::conditions::codes;

    fn embedded(name: &str) -> &'static [u8] {
        FILES.iter().find(|(file, _)| *file == name).unwrap().1
    }

    /// Returns the files that a browser loads for the first page, following static imports.
    fn first_page_files() -> BTreeSet<String> {
        let mut found = BTreeSet::from(["index.html", "style.css", "icon.svg"].map(str::to_owned));
        let mut pending = vec!["main.js".to_owned(), "regions.js".to_owned()];
        while let Some(name) = pending.pop() {
            let text = std::str::from_utf8(embedded(&name)).unwrap();
            let imports = text.lines().filter(|line| line.starts_with("import "));
            let imported = imports.filter_map(|line| line.split("'./").nth(1)?.split('\'').next());
            let unvisited = imported.filter(|name| !found.contains(*name));
            pending.extend(unvisited.map(str::to_owned));
            found.insert(name);
        }
        found
    }

    #[test]
    fn first_page_stays_within_size_budget() {
        let mut total = 0;
        for name in first_page_files() {
            let file = File::new(&name, Bytes::from_static(embedded(&name)));
            total += file.unwrap().gzipped().len();
        }
        println!("first view: {total} bytes compressed");
        assert!(total < 150_000, "{total}");
    }

    #[test]
    fn index_names_every_file_of_first_page() {
        let index = std::str::from_utf8(embedded("index.html")).unwrap();
        let mut unnamed = first_page_files();
        unnamed.retain(|name| !index.contains(&format!("\"/console/{name}\"")));
        assert_eq!(unnamed, BTreeSet::from(["index.html".to_owned()]));
    }

    #[test]
    fn subject_of_a_region_has_the_format_that_the_overview_parses() {
        let condition = codes::LOG_HALTED.of_region("r1", [], "");
        assert_eq!(
            condition.subject, "region r1",
            "update `regionsOf` in app/region-state.js"
        );
    }

    #[test]
    fn serves_every_file_in_app_directory() {
        let app = FilePath::new(env!("CARGO_MANIFEST_DIR")).join("src/api/console/app");
        let mut on_disk = BTreeSet::new();
        for folder in ["", "vendor/"] {
            for entry in std::fs::read_dir(app.join(folder)).unwrap() {
                let entry = entry.unwrap();
                let name = entry.file_name().into_string().unwrap();
                let is_asset = !name.starts_with("LICENSE") && !name.ends_with(".d.ts");
                if entry.path().is_file() && is_asset {
                    on_disk.insert(format!("{folder}{name}"));
                }
            }
        }
        let served = FILES.iter().map(|(name, _)| (*name).to_owned());
        assert_eq!(served.collect::<BTreeSet<_>>(), on_disk);
    }
}
