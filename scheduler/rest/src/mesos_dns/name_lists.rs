//! Sends the lists of all names in the HTTP API of Mesos-DNS. Every client may ask for them, and they take long to make and
//! hold a whole state in memory. So they share a fair queue with lookups, a few are sent at once, and clients have to read them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use serde_json::json;
use system::connection_limits::{ConnectionLimits, ConnectionSlot, Limiter};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use crate::admission::fair_queue::{FairQueue, QueueClient, WorkKind};
use crate::limits::{DNS_LIST_READ_SECONDS_MAX, DNS_LISTS_MAX, DNS_LISTS_PER_ADDRESS_MAX};
use crate::responses::error::ApiError;
use crate::responses::json_stream::{CHUNK_BYTES, JsonParts, indented, send_deadline};
use crate::responses::response;
use crate::transport::server::{CLIENT_PATIENCE, ClientConnection};

/// Time after which a list frees its slot, so that lookups of others wait for about 25 ms with the pause after it.
const SLOT_TIME: Duration = Duration::from_millis(5);

const LIMITS: ConnectionLimits = ConnectionLimits {
    total: DNS_LISTS_MAX,
    per_address: DNS_LISTS_PER_ADDRESS_MAX,
    patience: CLIENT_PATIENCE,
};

/// Sends lists.
#[derive(Debug)]
pub(crate) struct NameLists {
    limiter: Arc<Limiter>,
    queue: Arc<FairQueue>,
}

/// What is left of a list. It has its slot until its last chunk is made.
struct UnsentList {
    parts: JsonParts,
    _slot: ConnectionSlot,
}

/// A chunk of a list, and what comes after it.
type NextChunk = (Vec<u8>, Option<UnsentList>);

impl NameLists {
    pub(crate) fn new(queue: Arc<FairQueue>) -> Self {
        Self { limiter: Limiter::new(LIMITS), queue }
    }

    /// Responds with a list, or with 503 if too many are being sent. A list of one chunk is sent with its length.
    pub(crate) async fn respond(&self, client: ClientConnection, parts: JsonParts) -> Response {
        let Some(slot) = self.limiter.admit(client.address.ip(), &client.activity) else {
            let message = "Too many lists are being sent, to your address or in total. Try again later";
            return response::json(StatusCode::SERVICE_UNAVAILABLE, &json!({"message": message}));
        };
        let list = UnsentList { parts: indented(parts), _slot: slot };
        let first = next_chunk(&self.queue, &client, list).await;
        let body = match first {
            Some((whole, None)) => Body::from(whole),
            Some(first) => streamed(self.queue.clone(), client, first),
            None => return ApiError::internal().into_response(),
        };
        response::with_header(response::plain(StatusCode::OK, body), header::CONTENT_TYPE, "application/json")
    }
}

/// Makes the next chunk of a list, part by part, each with a slot of the queue; `None` if it cannot be made.
async fn next_chunk(
    queue: &Arc<FairQueue>,
    client: &ClientConnection,
    mut list: UnsentList,
) -> Option<NextChunk> {
    // The client waits for this master, so its connection is not closed in favour of others.
    let _work = client.activity.work();
    let (address, mut chunk) = (QueueClient::new(client.address.ip(), None), Vec::new());
    loop {
        let work = move || {
            let has_ended = fill(&mut chunk, &mut list.parts);
            (has_ended, chunk, list)
        };
        let (has_ended, made, rest) = queue.run(&address, WorkKind::Part, work).await?;
        if has_ended.ok()? {
            return Some((made, None));
        }
        if made.len() >= CHUNK_BYTES {
            return Some((made, Some(rest)));
        }
        (chunk, list) = (made, rest);
    }
}

/// Adds parts until the chunk is full or the time of the slot is over. Returns whether the list has ended.
fn fill(chunk: &mut Vec<u8>, parts: &mut JsonParts) -> serde_json::Result<bool> {
    let end = Instant::now() + SLOT_TIME;
    while chunk.len() < CHUNK_BYTES && Instant::now() < end {
        match parts.next() {
            Some(part) => chunk.append(&mut part?),
            None => return Ok(true),
        }
    }
    Ok(false)
}

/// Returns a body that gets a list while the client reads it fast enough. Otherwise the connection is closed, so that the
/// client sees that the list is incomplete.
fn streamed(queue: Arc<FairQueue>, client: ClientConnection, first: NextChunk) -> Body {
    let (sender, receiver) = mpsc::channel(1);
    system::tasks::spawn(async move {
        let is_over = tokio::select! {
            sent = timeout_at(send_deadline(), send(&queue, &client, &sender, first)) => {
                matches!(sent, Ok(Some(())))
            }
            () = sender.closed() => true,
        };
        if !is_over {
            client.activity.close();
        }
    });
    Body::from_stream(stream::try_unfold(Some(receiver), |receiver| async move {
        let Some(mut receiver) = receiver else { return Ok(None) };
        let Some((chunk, is_last)) = receiver.recv().await else {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the list was not sent to its end"));
        };
        Ok(Some((chunk, (!is_last).then_some(receiver))))
    }))
}

/// Sends a list; `None` if the client reads too slowly or is gone, or if the rest cannot be made.
async fn send(
    queue: &Arc<FairQueue>,
    client: &ClientConnection,
    chunks: &mpsc::Sender<(Bytes, bool)>,
    mut next: NextChunk,
) -> Option<()> {
    loop {
        let (chunk, rest) = next;
        let sending = chunks.send((chunk.into(), rest.is_none()));
        timeout(Duration::from_secs(DNS_LIST_READ_SECONDS_MAX), sending).await.ok()?.ok()?;
        let Some(rest) = rest else { return Some(()) };
        next = next_chunk(queue, client, rest).await?;
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use serde_json::Value;

    use super::*;
    use crate::mesos_dns::LOOKUP_QUEUE;
    use crate::responses::json_stream;

    /// Length of a list of several chunks.
    const LONG: u32 = 50_000;

    fn numbers(count: u32) -> JsonParts {
        json_stream::array((0..count).map(|number| json_stream::value(&number)))
    }

    fn client(last: u8) -> ClientConnection {
        let mut client = ClientConnection::local();
        client.address = ([10, 0, 0, last], 1000).into();
        client
    }

    #[tokio::test]
    async fn a_client_gets_one_whole_list_after_the_other() {
        let lists = NameLists::new(FairQueue::new(LOOKUP_QUEUE));
        for count in [0, 3, LONG, LONG] {
            let response = lists.respond(client(1), numbers(count)).await;
            assert_eq!(response.status(), StatusCode::OK);
            let body = response.into_body().collect().await.unwrap().to_bytes();
            let found: Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(found, json!((0..count).collect::<Vec<_>>()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_takes_lists_from_no_other_and_loses_its_own() {
        let (lists, slow) = (NameLists::new(FairQueue::new(LOOKUP_QUEUE)), client(1));
        let unread = lists.respond(slow.clone(), numbers(LONG)).await;
        assert_eq!(unread.status(), StatusCode::OK);
        assert_eq!(lists.respond(client(1), numbers(1)).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(lists.respond(client(2), numbers(1)).await.status(), StatusCode::OK);

        let limit = Duration::from_secs(DNS_LIST_READ_SECONDS_MAX + 1);
        timeout(limit, slow.activity.closed()).await.expect("its connection is closed");
        assert_eq!(lists.respond(client(1), numbers(1)).await.status(), StatusCode::OK, "its slot is free");
        assert!(unread.into_body().collect().await.is_err(), "the list does not seem complete");
    }
}
