//! Opens TCP connections to servers outside of the cluster. The attempts at a name's addresses overlap (RFC 8305), so an address
//! that never answers costs a moment instead of the whole timeout.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::sleep;

/// The head start of each attempt, as the RFC recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to a name or an address.
pub async fn host(host: &str, port: u16) -> io::Result<TcpStream> {
    first_of(lookup_host((host, port)).await?.collect()).await
}

/// Connects to the address that answers first.
pub async fn first_of(mut waiting: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let (mut attempts, mut was_ipv6, mut failure) = (FuturesUnordered::new(), None, None::<io::Error>);
    loop {
        if !waiting.is_empty() {
            let other_family = waiting.iter().position(|address| Some(address.is_ipv6()) != was_ipv6);
            let address = waiting.remove(other_family.unwrap_or(0));
            was_ipv6 = Some(address.is_ipv6());
            attempts.push(TcpStream::connect(address));
        }
        tokio::select! {
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Ok(stream),
                // A refusal says more than that the other family has no route.
                Some(Err(error)) => failure = failure.filter(|it| it.kind() == io::ErrorKind::ConnectionRefused).or(Some(error)),
                None => return Err(failure.unwrap_or_else(|| io::Error::other("the name has no address"))),
            },
            () = sleep(ATTEMPT_DELAY), if !waiting.is_empty() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn silent_and_closed_addresses_do_not_hide_one_that_answers() {
        let [silent, closed] = [(); 2].map(|()| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            socket
        });
        let (silent, open) = (silent.listen(0).unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let [silent, closed, open] =
            [silent.local_addr(), closed.local_addr(), open.local_addr()].map(Result::unwrap);
        // The kernel ignores further attempts while the backlog is full.
        let _queued = TcpStream::connect(silent).await.unwrap();
        let connected = timeout(Duration::from_secs(60), first_of(vec![silent, closed, silent, open])).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), open);
        assert_eq!(first_of(vec![closed]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert!(first_of(Vec::new()).await.is_err());
    }
}
