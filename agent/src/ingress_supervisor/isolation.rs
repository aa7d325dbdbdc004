//! Finds out whether this machine is cut off from the private network, while visitors still reach it.
//!
//! An agent without a leader cannot tell that from an outage of the masters, or from being the last machine. So it asks the other
//! ingresses at their public addresses. Only if one of them is ready and has a leader are visitors better off there.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// An election takes less.
const LEADERLESS_AFTER: Duration = Duration::from_secs(2);
/// If the masters are down, the other agents have noticed that by then.
const ASK_AFTER: Duration = Duration::from_secs(5);
const ASK_INTERVAL: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How an ingress stands with the rest of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Standing {
    #[default]
    Connected,
    /// It has no leader, and knows no ingress that has one. It stays ready.
    Leaderless,
    /// Another ingress has a leader.
    CutOff,
}

/// Follows the standing of this machine.
#[derive(Default)]
pub(super) struct Isolation {
    standing: Standing,
    leaderless_since: Option<Instant>,
    asked_at: Option<Instant>,
}

impl Isolation {
    /// Returns the present standing. `doors` are the outer addresses of ingresses, perhaps with its own.
    pub(super) async fn check(&mut self, has_leader: bool, doors: &[SocketAddr]) -> Standing {
        if has_leader {
            if self.standing == Standing::CutOff {
                info!("the ingress is ready again");
            }
            *self = Self::default();
            return self.standing;
        }

        let waited = self.leaderless_since.get_or_insert_with(Instant::now).elapsed();
        if self.standing == Standing::Connected && waited >= LEADERLESS_AFTER {
            self.standing = Standing::Leaderless;
        } else if waited >= ASK_AFTER && self.asked_at.is_none_or(|at| at.elapsed() >= ASK_INTERVAL) {
            let answers = join_all(doors.iter().map(|door| timeout(ANSWER_TIMEOUT, is_better(*door)))).await;
            let has_better = answers.contains(&Ok(Some(true)));
            if has_better && self.standing != Standing::CutOff {
                warn!(
                    "this machine is cut off from the leader, and others are not: its ingress says that it is not ready"
                );
            }
            self.standing = if has_better { Standing::CutOff } else { Standing::Leaderless };
            self.asked_at = Some(Instant::now());
        }
        self.standing
    }
}

/// Asks whether an ingress is ready and has a leader.
async fn is_better(door: SocketAddr) -> Option<bool> {
    let stream = TokioIo::new(TcpStream::connect(door).await.ok()?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.ok()?;
    let request = Request::get(routes::READINESS_PATH).header(header::HOST, door.to_string());
    let request = request.body(Empty::<Bytes>::new()).ok()?;

    // The connection ends once the answer and the sender are dropped.
    let asking = async move {
        let answer = sender.send_request(request).await.ok()?;
        Some(answer.status() == StatusCode::OK && !answer.headers().contains_key(routes::LEADERLESS_HEADER))
    };
    tokio::join!(asking, connection).0
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the standing of a machine that has had no leader for long, and gets this answer from another one.
    async fn standing_beside(head: &'static str) -> Standing {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let door = listener.local_addr().unwrap();
        let answering = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            stream.write_all(format!("{head}content-length: 0\r\n\r\n").as_bytes()).await.unwrap();
        };
        let mut isolation = Isolation {
            standing: Standing::Leaderless,
            leaderless_since: Some(Instant::now() - ASK_AFTER),
            asked_at: None,
        };
        let doors = [door];
        let standing = tokio::join!(isolation.check(false, &doors), answering).0;
        assert_eq!(isolation.check(true, &doors).await, Standing::Connected);
        standing
    }

    #[tokio::test]
    async fn a_machine_steps_back_only_for_a_ready_ingress_with_a_leader() {
        assert_eq!(standing_beside("HTTP/1.1 200 OK\r\n").await, Standing::CutOff);
        assert_eq!(
            standing_beside("HTTP/1.1 200 OK\r\ngantry-leaderless: 1\r\n").await,
            Standing::Leaderless
        );
        assert_eq!(standing_beside("HTTP/1.1 503 Service Unavailable\r\n").await, Standing::Leaderless);
    }
}
