//! Clients behind another proxy.

use super::*;

#[tokio::test]
async fn the_client_is_the_last_forwarded_address_that_is_not_trusted() {
    let mut table = table(vec![route(&[mirror("a").await])]);
    table.front.trusted = vec!["127.0.0.0/8".parse().unwrap()];
    let ingress = TestIngress::with(&table, |_| {}).await;
    for (list, client) in [
        ("192.0.2.1, 192.0.2.2, 127.0.0.9", "192.0.2.2"),
        ("192.0.2.1\r\nx-forwarded-for: [2001:db8::1]:80", "2001:db8::1"),
        ("ü,::ffff:192.0.2.3", "192.0.2.3"),
        ("192.0.2.1, unknown", "0.0.0.0"),
        ("127.0.0.8, 127.0.0.9", "127.0.0.8"),
    ] {
        let added = format!("\r\nx-forwarded-proto: HTTPS\r\nx-forwarded-for: {list}\r\n");
        let response = ingress.ask(&get("/").replacen("\r\n", &added, 1)).await;
        let seen = ["for", "proto", "port"].map(|name| header(&response, &format!("saw-x-forwarded-{name}")));
        assert_eq!(seen, [client, "https", "443"].map(Some), "{list}");
    }
}

#[tokio::test]
async fn a_listed_peer_is_served_only_after_a_whole_proxy_header() {
    let mut table = table(vec![route(&[mirror("a").await])]);
    table.front.proxy_protocol = vec!["127.0.0.0/8".parse().unwrap()];
    let ingress = TestIngress::with(&table, |_| {}).await;
    for (preface, client) in [
        ("PROXY TCP6 2001:db8::1 ::1 1 80\r\n", "2001:db8::1"),
        ("PROXY UNKNOWN\r\n", "127.0.0.1"),
        ("\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", "127.0.0.1"),
        ("\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\0\x01\x0a\0\0\x02\0\x01\0\x50", "10.0.0.1"),
    ] {
        for cut in 0..preface.len() {
            let mut whole = ingress.send(&preface[..cut]).await;
            let mut broken = ingress.send(&preface[..cut]).await;
            broken.shutdown().await.unwrap();
            assert!(broken.read_u8().await.is_err());
            whole.write_all((preface[cut..].to_owned() + &get("/")).as_bytes()).await.unwrap();
            assert_eq!(header(&read_message(&mut whole).await, "saw-x-real-ip"), Some(client));
        }
    }
    for preface in ["", "PROXY TCP4 a b 1 2\r\n", &"PROXY ".repeat(30)] {
        assert!(ingress.send(&(preface.to_owned() + &get("/"))).await.read_u8().await.is_err());
    }
}
