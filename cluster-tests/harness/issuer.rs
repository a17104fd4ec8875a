//! A mock CI system that issues OpenID Connect tokens to its jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// A token issuer that serves its discovery document and public key over HTTP.
pub struct Issuer {
    pub url: String,
    key: EncodingKey,
    is_down: Arc<AtomicBool>,
}

impl Issuer {
    pub async fn start() -> Issuer {
        let pkcs8 = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).expect("make a key");
        let pair = Ed25519KeyPair::from_pkcs8(pkcs8.as_ref()).expect("read the key");
        let x = URL_SAFE_NO_PAD.encode(pair.public_key().as_ref());
        let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": x, "kid": "k1"}]});
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let url = format!("http://{}", listener.local_addr().expect("its address"));
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        let is_down = Arc::new(AtomicBool::new(false));
        let drops_connections = is_down.clone();
        roadstead::util::tasks::Tasks::new().spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                if drops_connections.load(Ordering::Relaxed) {
                    continue;
                }
                let mut request = vec![0; 4096];
                let read = stream.read(&mut request).await.unwrap_or(0);
                let is_keys = request[..read].starts_with(b"GET /keys");
                let body = if is_keys { &keys } else { &discovery }.to_string();
                let head = format!(
                    "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
                    body.len()
                );
                let _ = stream.write_all((head + &body).as_bytes()).await;
            }
        });
        Issuer {
            url,
            key: EncodingKey::from_ed_der(pkcs8.as_ref()),
            is_down,
        }
    }

    /// Makes every later request fail.
    pub fn go_down(&self) {
        self.is_down.store(true, Ordering::Relaxed);
    }

    /// Returns a signed token that is valid for five minutes. `change` can edit the claims first.
    pub fn token(&self, change: impl FnOnce(&mut Value)) -> String {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("a time since 1970")
            .as_secs();
        let mut claims = json!({
            "iss": self.url, "aud": "registry.acme", "sub": "repo:acme/app:ref:refs/heads/main",
            "repository": "acme/app", "iat": now, "exp": now + 300,
        });
        change(&mut claims);
        let header = Header {
            kid: Some("k1".into()),
            ..Header::new(Algorithm::EdDSA)
        };
        encode(&header, &claims, &self.key).expect("sign the token")
    }
}
