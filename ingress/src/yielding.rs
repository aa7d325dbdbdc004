//! Finds out whether this ingress has to [yield](base::freshness) to others.
//!
//! The agent confirms the table twice a second, with the time of its last contact with the leader. Without that, the ingress cannot
//! tell a stopped agent or a cut cable from an outage of the masters. So it asks the other ingresses, as a balancer would. Only if one
//! of them is ready and fresh are visitors better off there.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::freshness::Freshness;
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::limits::READINESS_TIMEOUT;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time on the clock of [`Standing`] at the start. A confirmation may be older than the process.
const START: Duration = Duration::from_secs(3600);

/// How this ingress stands with the others.
pub struct Standing {
    began: Instant,
    freshness: Mutex<Freshness>,
    /// Where the others are asked. Its own address may be among them.
    doors: Mutex<Arc<[SocketAddr]>>,
    retiring: CancellationToken,
    /// Cancelled and replaced to send the present visitors away.
    visit: Mutex<CancellationToken>,
}

impl Standing {
    pub fn new(retiring: &CancellationToken) -> Self {
        Self {
            began: Instant::now(),
            freshness: Mutex::default(),
            doors: Mutex::default(),
            visit: retiring.child_token().into(),
            retiring: retiring.clone(),
        }
    }

    fn now(&self) -> Duration {
        START + self.began.elapsed()
    }

    pub fn set_doors(&self, doors: &[SocketAddr]) {
        *self.doors.lock() = doors.into();
    }

    /// Records that the table was that of the leader so long ago.
    pub fn confirm(&self, age: Duration) {
        self.freshness.lock().confirm(self.now().saturating_sub(age));
    }

    pub fn is_fresh(&self) -> bool {
        self.freshness.lock().is_fresh(self.now())
    }

    pub fn yields(&self) -> bool {
        self.freshness.lock().yields(self.now())
    }

    /// Returns a token that is cancelled when a client should open a new connection, because this process yields or retires.
    pub fn end_of_visit(&self) -> CancellationToken {
        self.visit.lock().child_token()
    }

    /// Asks the others for as long as this ingress is behind. It never returns.
    pub async fn watch(&self) {
        let mut has_yielded = false;
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_behind = self.freshness.lock().is_behind(self.now());
            if is_behind && self.finds_fresh_other().await {
                self.freshness.lock().note_fresh_other(self.now());
            }
            let yields = self.yields();
            if yields {
                // A balancer moves no connection that is open.
                std::mem::replace(&mut *self.visit.lock(), self.retiring.child_token()).cancel();
            }
            match (has_yielded, yields) {
                (false, true) => {
                    warn!("this ingress is behind, and others are not: it says that it is not ready")
                }
                (true, false) => info!("this ingress is ready again"),
                _ => {}
            }
            has_yielded = yields;
        }
    }

    async fn finds_fresh_other(&self) -> bool {
        let doors = self.doors.lock().clone();
        let mut asking: JoinSet<_> =
            doors.iter().map(|door| timeout(READINESS_TIMEOUT, is_better(*door))).collect();
        while let Some(answer) = asking.join_next().await {
            if matches!(answer, Ok(Ok(Some(true)))) {
                return true;
            }
        }
        false
    }
}

/// Asks whether an ingress is ready and fresh. `None` if it does not answer.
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
