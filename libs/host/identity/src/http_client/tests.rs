//! Tests of the client, with servers on loopback.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::*;

async fn server() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/SECRET", listener.local_addr().unwrap());
    (listener, url)
}

async fn answer(stream: &mut TcpStream, response: &str) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let _client_may_have_left = stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await;
}

async fn get(client: &Client, url: &str) -> io::Result<Response<Bytes>> {
    client.exchange(Request::get(url).body(String::new()).unwrap(), 100).await
}

#[tokio::test]
async fn the_request_after_a_server_error_gets_a_new_connection() {
    let (listener, url) = server().await;
    tokio::spawn(async move {
        let (mut first, _) = listener.accept().await.unwrap();
        answer(&mut first, "503 Busy\r\nContent-Length: 0\r\n\r\n").await;
        answer(&mut listener.accept().await.unwrap().0, "200 OK\r\nSloppy : a\r\n b\r\n\r\n").await;
    });
    let client = Client::new(ClientSettings::default());
    for status in [503, 200] {
        assert_eq!(get(&client, &url).await.unwrap().status(), status);
    }
}

#[tokio::test]
async fn silence_ends_a_request_but_slowness_does_not() {
    let (listener, url) = server().await;
    let slow = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        answer(&mut stream, "200 OK\r\n\r\n").await;
        for _ in 0..50 {
            sleep(Duration::from_millis(100)).await;
            stream.write_all(b"x").await.unwrap();
        }
    };
    let client = |seconds| {
        Client::new(ClientSettings { silence_max: Duration::from_secs(seconds), ..ClientSettings::default() })
    };
    let patient = client(4);
    assert_eq!(tokio::join!(get(&patient, &url), slow).0.unwrap().body().len(), 50);
    let error = get(&client(1), &url).await.unwrap_err();
    assert_eq!((error.kind(), error.to_string().as_str()), (io::ErrorKind::TimedOut, "no answer within 1 s"));
    assert!(!is_permanent(&error));
}

#[tokio::test]
async fn a_long_response_fails_an_exchange_but_confirms_a_message() {
    let (listener, url) = server().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            answer(&mut stream, &format!("200 OK\r\n\r\n{}", "x".repeat(RESPONSE_BYTES_MAX + 1))).await;
        }
    });
    let error = get(&Client::new(ClientSettings::default()), &url).await.unwrap_err().to_string();
    assert!(error.contains("limit") && !error.contains("SECRET"), "{error}");
    let sent = send(Request::get(url).body(Bytes::new()).unwrap(), Duration::from_secs(60)).await;
    assert_eq!(sent.unwrap().status(), 200);
}
