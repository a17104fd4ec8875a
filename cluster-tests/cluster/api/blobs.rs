//! Blob endpoints: full and range reads, deletion and cross-repository mounts.

use bytes::Bytes;
use reqwest::Method;
use roadstead::model::oci::{Algorithm, Digest};

use crate::api::{Api, ApiResponse};
use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, random_bytes, sha256};

#[tokio::test(flavor = "multi_thread")]
async fn end_2_get_and_head_blob() {
    let api = Api::shared().await;
    let empty_json = Bytes::from_static(b"{}");
    for bytes in [random_bytes(1, 100_000), Bytes::new(), empty_json] {
        for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
            let digest = Digest::of(algorithm, &bytes);
            let pushed = api.client.push_blob("blobs/app", &digest, bytes.clone());
            assert_eq!(pushed.await.unwrap(), 201);
            let (digest, length) = (digest.to_string(), bytes.len().to_string());
            let tag = format!("\"{digest}\"");
            let assert_headers = |response: &ApiResponse| {
                response.assert_header("content-length", &length);
                response.assert_header("content-type", "application/octet-stream");
                response.assert_header("docker-content-digest", &digest);
                response
                    .assert_header("etag", &tag)
                    .assert_header("accept-ranges", "bytes");
            };
            let path = format!("/v2/blobs/app/blobs/{digest}");
            let read = api.get(&path).await.assert_status(200);
            assert_headers(&read);
            read.assert_header("roadstead-source", "local");
            assert!(read.body == bytes);
            // HEAD ignores `Range`.
            let head = api.request(Method::HEAD, &path);
            let head = head.header("range", "bytes=0-0");
            assert_headers(&api.send(head).await.assert_status(200));
            let escaped = path.replace("sha256:", "sha256%3A");
            assert_headers(
                &api.get(&escaped.replace("sha512:", "sha512%3a"))
                    .await
                    .assert_status(200),
            );
            for etag in [tag.clone(), format!("W/{tag}"), digest.clone(), "*".into()] {
                let again = api.request(Method::GET, &path);
                let again = api.send(again.header("if-none-match", etag)).await;
                again
                    .assert_status(304)
                    .assert_header("docker-content-digest", &digest)
                    .assert_header("etag", &tag);
            }
            // Blobs are never compressed, even if the client accepts it.
            let request = api.request(Method::GET, &path);
            let request = request.header("accept-encoding", "zstd;q=1.0, gzip;q=0.8");
            assert_headers(&api.send(request).await.assert_status(200));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn end_2_ranges_are_exact() {
    let api = Api::shared().await;
    let bytes = random_bytes(9, 200_000);
    let digest = sha256(&bytes);
    let pushed = api.client.push_blob("blobs/ranges", &digest, bytes.clone());
    assert_eq!(pushed.await.unwrap(), 201);
    let path = format!("/v2/blobs/ranges/blobs/{digest}");
    let range = async |range: &'static str, if_range: Option<String>| {
        let request = api.request(Method::GET, &path).header("range", range);
        let request = match if_range {
            Some(tag) => request.header("if-range", tag),
            None => request,
        };
        api.send(request).await
    };
    for (spec, from, to) in [
        ("bytes=0-0", 0, 1),
        ("bytes=65535-65536", 65_535, 65_537),
        ("bytes=199990-", 199_990, 200_000),
        ("bytes=-7", 199_993, 200_000),
        ("bytes=100-999999", 100, 200_000),
    ] {
        for if_range in [None, Some(format!("\"{digest}\""))] {
            let part = range(spec, if_range).await.assert_status(206);
            part.assert_header("content-range", &format!("bytes {from}-{}/200000", to - 1));
            part.assert_header("content-type", "application/octet-stream");
            part.assert_header("docker-content-digest", &digest.to_string());
            assert!(part.body == bytes.slice(from..to), "{spec}");
        }
        let changed = range(spec, Some("\"another\"".into()))
            .await
            .assert_status(200);
        assert!(changed.body == bytes, "{spec}");
    }
    for not_understood in ["lines=1-2", "bytes=x", "bytes=0-0;1-1"] {
        assert!(range(not_understood, None).await.assert_status(200).body == bytes);
    }
    let several = range("bytes=0-9,65530-65540,-5", None)
        .await
        .assert_status(206);
    several.assert_header("docker-content-digest", &digest.to_string());
    let source = several.header("roadstead-source");
    assert!(source == "local" || source.starts_with("peer:"), "{source}");
    let boundary = several.header("content-type");
    let boundary = boundary
        .strip_prefix("multipart/byteranges; boundary=")
        .unwrap();
    let mut expected = Vec::new();
    for (from, to) in [(0, 10), (65_530, 65_541), (199_995, 200_000)] {
        let head = format!(
            "\r\n--{boundary}\r\nContent-Type: application/octet-stream\r\n\
             Content-Range: bytes {from}-{}/200000\r\n\r\n",
            to - 1
        );
        expected.extend_from_slice(head.as_bytes());
        expected.extend_from_slice(&bytes[from..to]);
    }
    expected.extend_from_slice(format!("\r\n--{boundary}--\r\n").as_bytes());
    assert!(several.body == expected);
    // Overlapping ranges that exceed the blob's size are ignored.
    range("bytes=0-,0-,0-", None).await.assert_status(200);
    // Ranges of an empty blob are ignored too.
    let empty_digest = sha256(b"");
    let pushed = api
        .client
        .push_blob("blobs/ranges", &empty_digest, Bytes::new());
    assert_eq!(pushed.await.unwrap(), 201);
    for spec in ["bytes=0-", "bytes=0-9", "bytes=0-1,3-4"] {
        let request = api.request(
            Method::GET,
            &format!("/v2/blobs/ranges/blobs/{empty_digest}"),
        );
        api.send(request.header("range", spec))
            .await
            .assert_status(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn end_10_delete_blob_affects_one_repository() {
    let api = Api::shared().await;
    let bytes = Bytes::from_static(b"in two repositories");
    let digest = sha256(&bytes);
    for name in ["one/app", "two/app"] {
        let pushed = api.client.push_blob(name, &digest, bytes.clone());
        assert_eq!(pushed.await.unwrap(), 201);
    }
    let path = format!("/v2/one/app/blobs/{digest}");
    let deleted = api.delete(&path).await.assert_status(202);
    deleted.assert_header("docker-content-digest", &digest.to_string());
    assert!(deleted.body.is_empty());
    api.get(&path).await.assert_error(404, "BLOB_UNKNOWN");
    api.head(&path).await.assert_status(404);
    api.delete(&path).await.assert_error(404, "BLOB_UNKNOWN");
    let other = api
        .get(&format!("/v2/two/app/blobs/{digest}"))
        .await
        .assert_status(200);
    assert!(other.body == bytes);

    // A blob cannot be deleted while a manifest references it.
    let image = Image::small("in use");
    api.push("one/app", "v1", &image).await;
    let layer = format!("/v2/one/app/blobs/{}", image.blobs[1].0);
    let refused = api.delete(&layer).await.assert_error(405, "UNSUPPORTED");
    refused
        .assert_header("allow", "GET, HEAD")
        .assert_message("the blob is referenced by a manifest");
    api.client.pull("one/app", "v1", &image).await.unwrap();
    let manifest = format!("/v2/one/app/manifests/{}", image.digest);
    api.delete(&manifest).await.assert_status(202);
    let later = api.delete(&layer).await;
    assert!([202, 404].contains(&later.status), "{}", later.status);
    api.head(&layer).await.assert_status(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_11_mount_blob() {
    let api = Api::start().await;
    let image = Image::small("mount");
    api.push("mount/from", "v", &image).await;
    let (config, digest) = (&image.blobs[0].0, &image.blobs[1].0);
    let uploads = "/v2/mount/to/blobs/uploads/";
    let mounted = format!("/v2/mount/to/blobs/{digest}");
    api.head(&mounted).await.assert_status(404);
    let mount = format!("{uploads}?mount={digest}&from=mount/from");
    for _again in 0..2 {
        let response = api.post(&mount).await.assert_status(201);
        response.assert_header("location", &mounted);
        response.assert_header("docker-content-digest", &digest.to_string());
        api.get(&mounted).await.assert_status(200);
    }
    // Without `from`, any repository that the caller can pull from is a source.
    let anonymous = api.post(&format!("/v2/mount/any/blobs/uploads/?mount={digest}"));
    anonymous
        .await
        .assert_status(201)
        .assert_header("location", &format!("/v2/mount/any/blobs/{digest}"));
    // A mount without a usable source falls back to an upload.
    for fallback in [
        format!("mount={}&from=mount/from", sha256(b"none")),
        format!("mount={}", sha256(b"none")),
        format!("mount={config}&from=mount/none"),
        format!("mount={config}&from=NO/name"),
        "mount=nonsense&from=mount/from".to_owned(),
    ] {
        let started = api
            .post(&format!("{uploads}?{fallback}"))
            .await
            .assert_status(202);
        started
            .assert_header("range", "0-0")
            .assert_no_header("docker-content-digest");
        let upload = started.header("location");
        api.finish_upload(upload, &sha256(b"pushed"), "pushed")
            .await
            .assert_status(201);
    }
    // Knowing a digest does not grant access to the blob.
    api.get(&format!("/v2/mount/third/blobs/{digest}"))
        .await
        .assert_status(404);
    let stolen = api.put("mount/third", "v", IMAGE_MEDIA_TYPE, image.manifest.clone());
    stolen.await.assert_error(400, "MANIFEST_BLOB_UNKNOWN");
}
