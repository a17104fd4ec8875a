//! The version check, and the endpoints that list tags, repositories and referrers.

use std::collections::BTreeSet;

use reqwest::Method;
use roadstead::model::oci::{Algorithm, Digest, OCI_INDEX};
use serde_json::{Value, json};

use crate::api::{Api, ApiResponse, index_of, manifest_with};
use crate::harness::admin::push_small_image;
use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, sha256};
use crate::harness::cluster::Cluster;

/// Returns the path in the `Link` header, which must be relative, or `None` on the last page.
fn next_page(response: &ApiResponse) -> Option<String> {
    response.headers.get("link")?;
    let (path, rel) = response.header("link").split_once('>').unwrap();
    assert_eq!(rel, "; rel=\"next\"");
    let path = path.strip_prefix('<').unwrap();
    assert!(path.starts_with("/v2/"), "{path}");
    Some(path.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn end_1_version_check() {
    let api = Api::shared().await;
    for path in ["/v2/", "/v2"] {
        for response in [
            api.get(path).await.assert_status(200),
            api.head(path).await.assert_status(200),
        ] {
            response.assert_header("content-type", "application/json");
            response.assert_header("content-length", "2");
            response.assert_no_header("www-authenticate");
            // It would make podman look for signatures here.
            response.assert_no_header("x-registry-supports-signatures");
        }
        assert_eq!(api.get(path).await.json(), json!({}));
        let options = api.call(Method::OPTIONS, path).await.assert_status(200);
        options.assert_header("allow", "GET, HEAD, OPTIONS");
    }
    for purpose in ["", "?for=pulls", "?for=pushes"] {
        api.get(&format!("/healthz{purpose}"))
            .await
            .assert_status(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn end_8a_tags_are_sorted_bytewise() {
    let api = Api::shared().await;
    let image = Image::small("tags");
    for tag in ["b", "a", "_", "C", "1.10", "1.9", "a-b"] {
        api.push("tags/app", tag, &image).await;
    }
    let path = "/v2/tags/app/tags/list";
    let tags = json!(["1.10", "1.9", "C", "_", "a", "a-b", "b"]);
    let list = api.get(path).await.assert_status(200);
    list.assert_header("content-type", "application/json")
        .assert_no_header("link");
    assert_eq!(list.json(), json!({"name": "tags/app", "tags": tags}));
    let head = api.head(path).await.assert_status(200);
    head.assert_header("content-length", list.header("content-length"));
    // A repository without tags returns an empty list, not null.
    for tag in tags.as_array().unwrap() {
        let tag = tag.as_str().unwrap();
        let path = format!("/v2/tags/app/manifests/{tag}");
        api.delete(&path).await.assert_status(202);
    }
    let empty = api.get(path).await.assert_status(200);
    assert_eq!(empty.json(), json!({"name": "tags/app", "tags": []}));
}

#[tokio::test(flavor = "multi_thread")]
async fn end_8b_tag_pagination() {
    let api = Api::shared().await;
    let image = Image::small("pages");
    for tag in ["a", "b", "c", "d", "e"] {
        api.push("pages/app", tag, &image).await;
    }
    let list = "/v2/pages/app/tags/list";
    for (query, tags, link) in [
        ("?n=0", json!([]), None),
        ("?n=2", json!(["a", "b"]), Some("?n=2&last=b")),
        ("?n=2&last=b", json!(["c", "d"]), Some("?n=2&last=d")),
        ("?n=2&last=d", json!(["e"]), None),
        ("?n=5", json!(["a", "b", "c", "d", "e"]), None),
        ("?n=1000000", json!(["a", "b", "c", "d", "e"]), None),
        // `last` is compared as a string and need not be an existing tag.
        ("?last=bb", json!(["c", "d", "e"]), None),
        ("?n=1&last=0", json!(["a"]), Some("?n=1&last=a")),
        ("?last=z", json!([]), None),
        (
            "?n=3&ns=registry.example",
            json!(["a", "b", "c"]),
            Some("?n=3&last=c"),
        ),
    ] {
        let page = api.get(&format!("{list}{query}")).await.assert_status(200);
        assert_eq!(page.json()["tags"], tags, "{query}");
        let link = link.map(|link| format!("{list}{link}"));
        assert_eq!(next_page(&page), link, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ext_catalog_lists_repositories_in_pages() {
    let api = Api::start().await;
    let empty = api.get("/v2/_catalog").await.assert_status(200);
    assert_eq!(empty.json(), json!({"repositories": []}));
    for name in ["b", "a/b", "a", "a/a"] {
        api.push(name, "v1", &Image::small(name)).await;
    }
    // A repository with only blobs is not listed.
    api.push_blobs("blobs/only", &Image::small("alone")).await;
    let mut path = "/v2/_catalog?n=3".to_owned();
    let mut pages = Vec::new();
    loop {
        let page = api.get(&path).await.assert_status(200);
        page.assert_header("content-type", "application/json");
        pages.push(page.json()["repositories"].clone());
        match next_page(&page) {
            Some(next_page) => path = next_page,
            None => break,
        }
    }
    assert_eq!(pages, [json!(["a", "a/a", "a/b"]), json!(["b"])]);
    let after = api.get("/v2/_catalog?last=a/a").await.assert_status(200);
    assert_eq!(after.json()["repositories"], json!(["a/b", "b"]));
    let none = api.get("/v2/_catalog?n=0").await.assert_status(200);
    none.assert_no_header("link");
    assert_eq!(none.json()["repositories"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn ext_discover_is_unsupported() {
    let api = Api::shared().await;
    let path = "/v2/_oci/ext/discover";
    api.get(path).await.assert_error(404, "UNSUPPORTED");
}

#[tokio::test(flavor = "multi_thread")]
async fn end_12a_lists_referrers() {
    let api = Api::shared().await;
    let list = |subject: &Digest| format!("/v2/refs/app/referrers/{subject}");
    let empty = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": []});
    // oras requests the zero digest to detect support for the referrers API.
    let zero = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
    let other = Digest::of(Algorithm::Sha512, b"never");
    for subject in [&zero, &other] {
        let none = api.get(&list(subject)).await.assert_status(200);
        none.assert_header("content-type", OCI_INDEX);
        assert_eq!(none.json(), empty);
    }

    let image = Image::small("subject");
    let subject = json!({"mediaType": IMAGE_MEDIA_TYPE, "digest": image.digest.to_string(), "size": image.manifest.len()});
    api.push_blobs("refs/app", &image).await;
    let mut signature: Value =
        serde_json::from_slice(&manifest_with(&image, "subject", subject.clone())).unwrap();
    signature["artifactType"] = json!("application/vnd.example.signature");
    signature["annotations"] = json!({"by": "me"});
    let plain = manifest_with(&image, "subject", subject.clone());
    let mut index: Value = serde_json::from_slice(&index_of(&[])).unwrap();
    index["subject"] = subject;
    let manifests = [
        (IMAGE_MEDIA_TYPE, signature.to_string().into()),
        (IMAGE_MEDIA_TYPE, plain),
        (OCI_INDEX, index.to_string().into()),
    ];
    for (media_type, bytes) in &manifests {
        let digest = sha256(bytes).to_string();
        let put = api
            .put("refs/app", &digest, media_type, bytes.clone())
            .await;
        put.assert_status(201)
            .assert_header("oci-subject", &image.digest.to_string());
    }
    let expected = |missing: Option<usize>| {
        let types = [
            json!("application/vnd.example.signature"),
            json!("application/vnd.oci.image.config.v1+json"),
            Value::Null,
        ];
        let all = manifests.iter().zip(types).enumerate();
        let kept = all.filter(|(i, _)| Some(*i) != missing);
        let entries = kept.map(|(i, ((media_type, bytes), artifact_type))| {
            let mut entry = json!({"mediaType": media_type, "digest": sha256(bytes).to_string(), "size": bytes.len()});
            if !artifact_type.is_null() {
                entry["artifactType"] = artifact_type;
            }
            if i == 0 {
                entry["annotations"] = json!({"by": "me"});
            }
            entry.to_string()
        });
        entries.collect::<BTreeSet<String>>()
    };
    let listed = async || {
        let response = api.get(&list(&image.digest)).await.assert_status(200);
        response
            .assert_header("content-type", OCI_INDEX)
            .assert_no_header("link");
        response.assert_no_header("oci-filters-applied");
        let body = response.json();
        assert_eq!(body["mediaType"], OCI_INDEX);
        let entries = body["manifests"].as_array().unwrap();
        entries
            .iter()
            .map(Value::to_string)
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(listed().await, expected(None), "the subject is not there");
    api.push("refs/app", "v1", &image).await;
    assert_eq!(listed().await, expected(None));
    let subject = format!("/v2/refs/app/manifests/{}", image.digest);
    api.delete(&subject).await.assert_status(202);
    assert_eq!(listed().await, expected(None), "the subject is gone");
    let first = sha256(&manifests[0].1);
    let referrer = format!("/v2/refs/app/manifests/{first}");
    api.delete(&referrer).await.assert_status(202);
    assert_eq!(listed().await, expected(Some(0)));
    let elsewhere = format!("/v2/refs/other/referrers/{}", image.digest);
    assert_eq!(api.get(&elsewhere).await.assert_status(200).json(), empty);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_12b_filters_and_paginates_referrers() {
    let api = Api::shared().await;
    let image = Image::small("kinds");
    api.push("kinds/app", "v1", &image).await;
    let subject = json!({"mediaType": IMAGE_MEDIA_TYPE, "digest": image.digest.to_string(), "size": image.manifest.len()});
    // Two artifact types, with too much data for one response.
    for i in 0..6 {
        let artifact = manifest_with(&image, "subject", subject.clone());
        let mut artifact: Value = serde_json::from_slice(&artifact).unwrap();
        artifact["annotations"] = json!({"n": i.to_string(), "long": "x".repeat(1 << 20)});
        artifact["artifactType"] = format!("application/vnd.example.kind-{}+json", i % 2).into();
        let artifact = artifact.to_string();
        let digest = sha256(artifact.as_bytes()).to_string();
        api.put("kinds/app", &digest, IMAGE_MEDIA_TYPE, artifact.into())
            .await
            .assert_status(201);
    }
    for (filter, total) in [
        ("", 6),
        ("?artifactType=application/vnd.example.kind-0%2Bjson", 3),
        (
            "?artifactType=application/vnd.example.kind-1+json&artifactType=none",
            3,
        ),
        ("?artifactType=none", 0),
    ] {
        let mut path = Some(format!("/v2/kinds/app/referrers/{}{filter}", image.digest));
        let (mut seen, mut pages) = (BTreeSet::new(), 0);
        while let Some(page) = path {
            let response = api.get(&page).await.assert_status(200);
            match filter {
                "" => response.assert_no_header("oci-filters-applied"),
                _ => response.assert_header("oci-filters-applied", "artifactType"),
            };
            response.assert_header("content-type", OCI_INDEX);
            assert!(
                response.body.len() <= 4 << 20,
                "exceeds the size limit of clients"
            );
            for entry in response.json()["manifests"].as_array().unwrap() {
                assert!(seen.insert(entry["digest"].to_string()), "twice: {entry}");
            }
            path = next_page(&response);
            pages += 1;
        }
        assert_eq!((seen.len(), pages > 1), (total, total > 2), "{filter}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tag_list_is_empty_after_the_last_deletion() {
    let cluster = Cluster::start(1).await;
    let (client, image) = (cluster.client(0), push_small_image(&cluster, "app").await);
    let delete = client.request(
        Method::DELETE,
        &format!("/v2/app/manifests/{}", image.digest),
    );
    assert_eq!(delete.send().await.unwrap().status(), 202);
    let listed = client.json("/v2/app/tags/list").await;
    assert_eq!(listed, Some(json!({"name": "app", "tags": []})));
    assert_eq!(
        client.get("/v2/other/tags/list").await.unwrap().status(),
        404
    );
}
