//! Introductions: the calls with which a node without data finds or founds its cluster.
//!
//! An introduction is one question and its answer, over mutual TLS to the peer listener. Its
//! TLS server name asks for node 0, which does not exist. Both sides authenticate with the join
//! secret or with the operator's CA, so a node can answer before it belongs to a cluster.
//!
//! The caller starts with [`PREFACE`]. Each protobuf message follows its length, in four bytes.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::model::lineage::Standing;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::state::v1::Blank;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::model::wire::{Wire as _, same_fields};
use crate::net::certs::{
    ClientHello, Material, PeerFiles, PeerTls, Wire, join_secret_material, rejection_reason,
};
use crate::net::peers::connect::Connector;
use crate::net::peers::previous_release;
use crate::util::tls_failure::Rejection;

/// The node that the TLS server name of an introduction asks for.
pub(crate) const ANY_NODE: NodeId = NodeId(0);
/// The first line of an introduction, which identifies its encoding.
const PREFACE: &[u8] = b"roadstead-introduction 1\n";
const MAX_MESSAGE_BYTES: u32 = 16 << 10;
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub(crate) enum Question {
    /// Do you have a cluster?
    Status,
    /// May I join it?
    Join(Candidate),
    /// This is my standing. What is yours?
    Compare(Standing),
}

/// A node that wants to join. Its region is the one in its certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Candidate {
    pub address: String,
    /// The role with which it would create its region, or `None` if another node does that.
    pub role: Option<Role>,
    pub can_be_standby: bool,
    /// Whether the plan of a recovery may have chosen another node of its region.
    #[serde(default)]
    pub may_be_outranked: bool,
}

same_fields!(Candidate, pb::JoinCandidate: address, role, can_be_standby, may_be_outranked);

/// Not `Debug`, because a token is a secret.
#[derive(Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub(crate) enum Answer {
    /// I have no cluster, and expect the node at this address to create it.
    NoCluster {
        founder: String,
    },
    /// I have no cluster, because the plan of a recovery chose me to rejoin one for my region.
    Survivor,
    HasCluster,
    Member(Standing),
    /// Join with this role. There is no token if the operator's CA issues the certificates.
    Admitted {
        role: Role,
        token: Option<String>,
    },
    Wait {
        reason: String,
    },
}

impl Question {
    fn to_message(&self) -> pb::IntroductionRequest {
        use pb::introduction_request::Question as Kind;
        let question = match self.clone() {
            Question::Status => Kind::Status(Blank {}),
            Question::Join(candidate) => Kind::Join(candidate.to_wire()),
            Question::Compare(standing) => Kind::Compare(standing.to_wire()),
        };
        pb::IntroductionRequest {
            question: Some(question),
        }
    }

    fn from_message(message: pb::IntroductionRequest) -> io::Result<Question> {
        use pb::introduction_request::Question as Kind;
        Ok(
            match message
                .question
                .ok_or_else(|| invalid("its question is unknown"))?
            {
                Kind::Status(_) => Question::Status,
                Kind::Join(candidate) => Question::Join(Candidate::from_wire(candidate)),
                Kind::Compare(standing) => Question::Compare(Standing::from_wire(standing)),
            },
        )
    }
}

impl Answer {
    fn into_message(self) -> pb::IntroductionResponse {
        use pb::introduction_response::Answer as Kind;
        let answer = match self {
            Answer::NoCluster { founder } => Kind::NoCluster(founder),
            Answer::Survivor => Kind::Survivor(Blank {}),
            Answer::HasCluster => Kind::HasCluster(Blank {}),
            Answer::Member(standing) => Kind::Member(standing.to_wire()),
            Answer::Admitted { role, token } => Kind::Admitted(pb::JoinAdmission {
                role: role.to_wire(),
                token,
            }),
            Answer::Wait { reason } => Kind::Wait(reason),
        };
        pb::IntroductionResponse {
            answer: Some(answer),
        }
    }

    fn from_message(message: pb::IntroductionResponse) -> io::Result<Answer> {
        use pb::introduction_response::Answer as Kind;
        Ok(
            match message
                .answer
                .ok_or_else(|| invalid("its answer is unknown"))?
            {
                Kind::NoCluster(founder) => Answer::NoCluster { founder },
                Kind::Survivor(_) => Answer::Survivor,
                Kind::HasCluster(_) => Answer::HasCluster,
                Kind::Member(standing) => Answer::Member(Standing::from_wire(standing)),
                Kind::Admitted(pb::JoinAdmission { role, token }) => Answer::Admitted {
                    role: Role::from_wire(role),
                    token,
                },
                Kind::Wait(reason) => Answer::Wait { reason },
            },
        )
    }
}

/// What authenticates an introduction. The files are read at each use, so they can be rotated.
#[derive(Clone)]
pub(crate) enum Trust {
    JoinSecret(PathBuf),
    Certificates(PeerFiles),
}

/// Makes and accepts the introductions of a node in `region`.
#[derive(Clone)]
pub(crate) struct Introducer {
    pub region: RegionName,
    pub trust: Trust,
}

impl Introducer {
    /// Returns the current credentials, or why they cannot be used.
    pub fn tls(&self) -> Result<PeerTls, String> {
        let material = match &self.trust {
            Trust::JoinSecret(path) => join_secret_material(path, &self.region)?,
            Trust::Certificates(files) => {
                Material::load(files).map_err(|error| error.to_string())?
            }
        };
        PeerTls::new(material).map_err(|error| error.to_string())
    }

    /// Asks the node of `region` at `address`, and waits for at most `limit`.
    pub async fn ask(
        &self,
        connector: &Connector,
        (region, address): (&RegionName, &str),
        question: &Question,
        limit: Duration,
    ) -> Result<Answer, String> {
        let tls = self.tls()?;
        let call = async {
            let stream = connect(connector, &tls, region, address).await?;
            let answer = introduce(stream, question).await;
            if answer
                .as_ref()
                .is_err_and(previous_release::needs_json_introduction)
            {
                let stream = connect(connector, &tls, region, address).await?;
                return previous_release::introduce(stream, question).await;
            }
            answer
        };
        let answer = timeout(limit, call).await.map_err(|_| "no response")?;
        answer.map_err(|error| match (rejection_reason(&error), &self.trust) {
            (Some(_), Trust::JoinSecret(_)) if Rejection::of(&error) == Some(Rejection::Dates) => {
                "its clock and this machine's clock differ; correct the wrong one".to_owned()
            }
            (Some(_), Trust::JoinSecret(_)) if Rejection::of(&error) != Some(Rejection::Name) => {
                "it does not have the same join secret".to_owned()
            }
            (reason, _) => reason.unwrap_or_else(|| error.to_string()),
        })
    }

    /// Authenticates the caller of an introduction, and sends it the result of `answer`.
    pub async fn serve<S, F>(
        &self,
        hello: ClientHello<S>,
        answer: impl FnOnce(RegionName, Question) -> F,
    ) where
        S: AsyncRead + AsyncWrite + Send + Unpin,
        F: Future<Output = Answer>,
    {
        let tls = match self.tls() {
            Ok(tls) => tls,
            Err(reason) => {
                return tracing::warn!(why = reason, "cannot answer a node that wants to join");
            }
        };
        let exchange = async {
            let (stream, Wire::Tls(Some(caller))) = tls.respond(hello).await? else {
                return Err(io::Error::other("the caller has no certificate"));
            };
            let region = caller.region.clone();
            respond(stream, move |question| answer(region, question)).await
        };
        if let Err(error) = exchange.await {
            tracing::debug!(%error, "an introduction failed");
        }
    }
}

async fn connect(
    connector: &Connector,
    tls: &PeerTls,
    region: &RegionName,
    address: &str,
) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
    let stream = (connector.0)(address.to_owned()).await?;
    tls.connect(stream, Some((ANY_NODE, region.clone()))).await
}

async fn introduce(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    question: &Question,
) -> io::Result<Answer> {
    stream
        .write_all(&[PREFACE, &frame(&question.to_message())].concat())
        .await?;
    stream.flush().await?;
    Answer::from_message(receive(&mut stream).await?)
}

/// Reads a question, and sends the result of `answer`.
async fn respond<F: Future<Output = Answer>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    answer: impl FnOnce(Question) -> F,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = Vec::new();
    let mut start = (&mut stream).take(MAX_MESSAGE_BYTES.into());
    timeout(MESSAGE_TIMEOUT, start.read_until(b'\n', &mut line)).await??;
    if line != PREFACE {
        return previous_release::answer_introduction(&mut stream, &line, answer).await;
    }
    let question = Question::from_message(timeout(MESSAGE_TIMEOUT, receive(&mut stream)).await??)?;
    let response = frame(&answer(question).await.into_message());
    let send = async {
        stream.write_all(&response).await?;
        stream.flush().await
    };
    timeout(MESSAGE_TIMEOUT, send).await?
}

fn frame(message: &impl Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).unwrap_or(u32::MAX);
    [length.to_be_bytes().to_vec(), message.encode_to_vec()].concat()
}

async fn receive<M: Message + Default>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<M> {
    let length = stream.read_u32().await?;
    if length > MAX_MESSAGE_BYTES {
        return Err(invalid("its message is too large"));
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes).await?;
    Ok(M::decode(bytes.as_slice())?)
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    /// Lets r2 ask `expected` at the address of r1, and returns the region that r1 saw.
    async fn introduce(own: &[u8], expected: &str) -> Result<String, String> {
        let dir = tempfile::tempdir().unwrap();
        let introducer = |region: &str, secret: &[u8]| {
            std::fs::write(dir.path().join(region), secret).unwrap();
            Introducer {
                region: region.parse().unwrap(),
                trust: Trust::JoinSecret(dir.path().join(region)),
            }
        };
        let (r1, r2) = (introducer("r1", SECRET.as_bytes()), introducer("r2", own));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serve = async {
            let hello = ClientHello::read(listener.accept().await.unwrap().0).await;
            let echo = async |region: RegionName, _| Answer::Wait {
                reason: region.to_string(),
            };
            r1.serve(hello.unwrap(), echo).await;
            std::future::pending().await
        };
        let (connector, expected) = (Connector::tcp(None), expected.parse().unwrap());
        let ask = r2.ask(
            &connector,
            (&expected, &address),
            &Question::Status,
            Duration::from_secs(30),
        );
        match tokio::select! { answer = ask => answer, never = serve => never }? {
            Answer::Wait { reason } => Ok(reason),
            _ => panic!("unexpected answer"),
        }
    }

    #[tokio::test]
    async fn needs_the_same_secret_and_the_expected_region() {
        let saved = format!("\u{feff}{SECRET}\r\n");
        assert_eq!(introduce(saved.as_bytes(), "r1").await.unwrap(), "r2");
        let utf16 = Vec::from_iter(SECRET.encode_utf16().flat_map(u16::to_le_bytes));
        for (secret, region, reason) in [
            (&[b'x'; 32][..], "r1", "does not have the same join secret"),
            (SECRET.as_bytes(), "r3", "is for region r1"),
            (b"short", "r1", "at least 32"),
            (&utf16, "r1", "ASCII"),
        ] {
            let error = introduce(secret, region).await.unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[tokio::test]
    async fn caller_without_the_secret_gets_no_answer() {
        let dir = tempfile::tempdir().unwrap();
        let (path, region) = (dir.path().join("secret"), "r1".parse().unwrap());
        std::fs::write(&path, SECRET).unwrap();
        let r1 = Introducer {
            region,
            trust: Trust::JoinSecret(path),
        };
        // The caller trusts the server, as one that skips verification would.
        let ca = r1.tls().unwrap().material().ca()[0].clone();
        let stranger = PeerTls::new(Material::pinned(ca).unwrap()).unwrap();
        let (client, server) = tokio::io::duplex(1 << 16);
        let call = async {
            let stream = stranger.connect(client, None).await?;
            super::introduce(stream, &Question::Status).await
        };
        let serve = async {
            let hello = ClientHello::read(server).await.unwrap();
            r1.serve(hello, async |_, _| Answer::HasCluster).await;
        };
        assert!(tokio::join!(call, serve).0.is_err());
    }

    /// Each question and each answer, as release 0.8.0 sends it.
    const RELEASED: [(&str, &str); 6] = [
        (
            r#"{"ask":"status"}"#,
            r#"{"answer":"no_cluster","founder":"r1:7000"}"#,
        ),
        (r#"{"ask":"status"}"#, r#"{"answer":"survivor"}"#),
        (r#"{"ask":"status"}"#, r#"{"answer":"has_cluster"}"#),
        (
            r#"{"ask":"compare","node":1,"address":"a","cluster_id":"c","lineage":"l","reinstated":2,"has_quorum":true,"is_new_restore":true,"members":3,"restored_at_ms":4}"#,
            r#"{"answer":"member","node":5,"address":"b","cluster_id":"c","lineage":"m","reinstated":0,"has_quorum":false,"is_new_restore":false,"members":1,"restored_at_ms":0}"#,
        ),
        (
            r#"{"ask":"join","address":"a","role":"voter","can_be_standby":true,"may_be_outranked":true}"#,
            r#"{"answer":"admitted","role":"standby","token":"t"}"#,
        ),
        (
            r#"{"ask":"join","address":"a","role":null,"can_be_standby":false,"may_be_outranked":false}"#,
            r#"{"answer":"wait","reason":"no quorum"}"#,
        ),
    ];

    #[tokio::test]
    async fn every_message_survives_both_encodings() {
        for (question, answer) in RELEASED {
            let reply = async |received: Question| {
                assert_eq!(serde_json::to_string(&received).unwrap(), question);
                serde_json::from_str::<Answer>(answer).unwrap()
            };
            let (client, server) = tokio::io::duplex(1 << 16);
            let parsed = serde_json::from_str(question).unwrap();
            let (received, served) =
                tokio::join!(super::introduce(client, &parsed), respond(server, reply));
            served.unwrap();
            assert_eq!(serde_json::to_string(&received.unwrap()).unwrap(), answer);

            let (mut client, server) = tokio::io::duplex(1 << 16);
            client
                .write_all(format!("{question}\n").as_bytes())
                .await
                .unwrap();
            respond(server, reply).await.unwrap();
            let mut received = String::new();
            client.read_to_string(&mut received).await.unwrap();
            assert_eq!(received, format!("{answer}\n"));
        }
    }

    #[tokio::test]
    async fn rejects_an_oversized_message() {
        let length = (MAX_MESSAGE_BYTES + 1).to_be_bytes();
        let error = receive::<pb::IntroductionRequest>(&mut length.as_slice())
            .await
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn repeats_the_question_as_json_for_the_previous_release() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        std::fs::write(&path, SECRET).unwrap();
        let introducer = Introducer {
            region: "r1".parse().unwrap(),
            trust: Trust::JoinSecret(path),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let tls = introducer.tls().unwrap();
        // Release 0.8.0 reads one line, and closes the connection unless it is a question.
        let serve = async {
            loop {
                let hello = ClientHello::read(listener.accept().await.unwrap().0).await;
                let mut stream = BufReader::new(tls.respond(hello.unwrap()).await.unwrap().0);
                let mut line = Vec::new();
                stream.read_until(b'\n', &mut line).await.unwrap();
                if line == b"{\"ask\":\"status\"}\n" {
                    stream
                        .write_all(b"{\"answer\":\"survivor\"}\n")
                        .await
                        .unwrap();
                    stream.flush().await.unwrap();
                }
            }
        };
        let connector = Connector::tcp(None);
        let target = (&introducer.region, address.as_str());
        let ask = introducer.ask(
            &connector,
            target,
            &Question::Status,
            Duration::from_secs(30),
        );
        let answer = tokio::select! { answer = ask => answer, never = serve => never };
        assert!(matches!(answer, Ok(Answer::Survivor)));
    }
}
