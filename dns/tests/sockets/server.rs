//! The name server on real sockets: sizes, transports, forwarding, and malformed packets.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use gantry_dns::limits::DNS_CONNECTIONS_PER_ADDRESS_MAX;
use gantry_dns::{ForwardSettings, ForwardZone, ResolverList, Upstream, packet, shared_port};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::common::*;
use crate::testing;

#[tokio::test]
async fn names_begin_and_stop_with_their_tasks() {
    let zone = zone([]);
    let server = server(zone.clone(), Upstream::none()).await;
    let name = "web.marathon.mesos.";
    assert_eq!(ask(server.at, name, RecordType::A).await.metadata.response_code, ResponseCode::NXDomain);
    zone.update(|zone| zone.put(task("web", 1)));
    let answer = ask(server.at, "WEB.Marathon.mesos.", RecordType::A).await;
    assert!(answer.metadata.authoritative && answer.metadata.recursion_available && answer.edns.is_some());
    assert_eq!((first(&answer).as_str(), answer.answers[0].ttl), ("10.0.0.1", 5));
    assert_eq!(answer.queries[0].name().to_string(), "WEB.Marathon.mesos.");
    zone.update(|zone| zone.remove(&task("web", 1).id));
    assert_eq!(ask(server.at, name, RecordType::A).await.metadata.response_code, ResponseCode::NXDomain);
    server.stop().await;
}

#[tokio::test]
async fn answers_come_from_the_address_that_was_asked() {
    let outside = resolver(|query| Some(reply(query, 2, 60))).await;
    // A machine may have no IPv6. If it has, a socket for both also gets questions by IPv4.
    let has_ipv6 = UdpSocket::bind("[::]:0").await.is_ok();
    let all: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    for any in all.into_iter().take(1 + usize::from(has_ipv6)) {
        let (at, udp, tcp) = sockets_on(any).await;
        let names = names(zone([task("web", 1)]), Upstream::fixed([outside.at]));
        tokio::spawn(gantry_dns::server::serve(vec![udp], tcp, names, CancellationToken::new()));
        for last in [1, 2, 3] {
            // The client is at 127.0.0.1, and accepts answers from the address that it has asked alone.
            let server = SocketAddr::from(([127, 0, 0, last], at.port()));
            assert_eq!(first(&ask(server, "web.marathon.mesos.", RecordType::A).await), "10.0.0.1");
            let forwarded = ask(server, &format!("{last}.example.org."), RecordType::A).await;
            assert_eq!(forwarded.answers.len(), 2, "{server} on {any}");
        }
    }
}

#[tokio::test]
async fn sockets_that_share_a_port_give_the_same_answers() {
    let (at, udp, tcp) = sockets().await;
    let sockets = shared_port::spread(udp, 4).unwrap();
    assert_eq!(sockets.len(), 4);
    let (zone, upstream) = (zone([task("web", 1)]), Upstream::none());
    let metrics = upstream.metrics().clone();
    let names = names(zone.clone(), upstream);
    tokio::spawn(gantry_dns::server::serve(sockets, tcp, names, CancellationToken::new()));
    for number in 1..5 {
        zone.update(|zone| {
            zone.remove(&task("web", number).id);
            zone.put(task("web", number + 1));
        });
        // Each client has another port, which decides who answers.
        for _ in 0..20 {
            let address = first(&ask(at, "web.marathon.mesos.", RecordType::A).await);
            assert_eq!(address, format!("10.0.0.{}", number + 1));
        }
    }
    assert_eq!(metrics.queries(), [("udp", 80), ("tcp", 0)]);
    assert!(UdpSocket::bind(at).await.is_err(), "other programs cannot open the port by accident");
}

#[tokio::test]
async fn the_port_is_free_when_a_server_has_ended() {
    let stopped = server(zone([task("web", 1)]), Upstream::none()).await;
    assert_eq!(first(&ask(stopped.at, "web.marathon.mesos.", RecordType::A).await), "10.0.0.1");
    let at = stopped.at;
    stopped.stop().await;
    UdpSocket::bind(at).await.unwrap();
    // Its threads also end without an orderly stop.
    let dropped = server(zone([]), Upstream::none()).await;
    dropped.task.abort();
    let start = Instant::now();
    while UdpSocket::bind(dropped.at).await.is_err() {
        assert!(start.elapsed() < SOON, "a thread still has the socket");
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn answers_have_the_size_that_the_asker_can_take() {
    let server = server(zone((1..=80).map(|n| task("web", n))), Upstream::none()).await;
    let name = "_web._tcp.marathon.mesos.";
    for (offer, most) in [(None, 512), (Some(512), 512), (Some(900), 900), (Some(4096), 1232)] {
        let bytes = udp_bytes(server.at, &query(name, RecordType::SRV, offer)).await;
        assert!(bytes.len() <= most && bytes.len() > most - 70, "{} of {most}", bytes.len());
        let answer = Message::from_vec(&bytes).unwrap();
        assert!(answer.metadata.truncation && answer.answers.len() > 3 && answer.additionals.is_empty());
        assert_eq!(answer.edns.is_some(), offer.is_some());
    }
    let mut stream = TcpStream::connect(server.at).await.unwrap();
    write(&mut stream, &query(name, RecordType::SRV, None)).await;
    let whole = read(&mut stream).await;
    assert!(!whole.metadata.truncation);
    assert_eq!((whole.answers.len(), whole.additionals.len()), (80, 80));
    server.stop().await;
}

#[tokio::test]
async fn additional_records_are_dropped_before_answers() {
    let server = server(zone((1..=9).map(|n| task("web", n))), Upstream::none()).await;
    let bytes = udp_bytes(server.at, &query("_web._tcp.marathon.mesos.", RecordType::SRV, None)).await;
    let answer = Message::from_vec(&bytes).unwrap();
    assert_eq!((answer.answers.len(), answer.additionals.len(), answer.metadata.truncation), (9, 0, false));
}

#[tokio::test]
async fn one_connection_takes_many_questions() {
    let slow = resolver(|_| None).await;
    let server = server(zone([task("web", 1)]), Upstream::fixed([slow.at])).await;
    let mut stream = TcpStream::connect(server.at).await.unwrap();
    write(&mut stream, &query("example.org.", RecordType::A, None)).await;
    for n in 0..300_u16 {
        let mut packet = query("web.marathon.mesos.", RecordType::A, None);
        packet::set_id(&mut packet, n);
        write(&mut stream, &packet).await;
        let answer = read(&mut stream).await;
        assert_eq!(
            (answer.metadata.id, first(&answer).as_str()),
            (n, "10.0.0.1"),
            "not delayed by a slow forwarded query"
        );
    }
    assert_eq!(read(&mut stream).await.metadata.response_code, ResponseCode::ServFail);
}

#[tokio::test]
async fn connections_get_answers_while_the_runtime_is_busy() {
    let server = server(zone([task("web", 1)]), Upstream::none()).await;
    ask(server.at, "web.marathon.mesos.", RecordType::A).await;
    // This client blocks the only thread of the runtime.
    let mut client = std::net::TcpStream::connect(server.at).unwrap();
    client.set_read_timeout(Some(SOON)).unwrap();
    let packet = query("web.marathon.mesos.", RecordType::A, None);
    let length = u16::try_from(packet.len()).unwrap().to_be_bytes();
    client.write_all(&[&length[..], &packet].concat()).unwrap();
    client.read_exact(&mut [0; 2]).expect("an answer");
    server.stop().await;
}

#[tokio::test]
async fn connections_that_ask_nothing_do_not_keep_others_out() {
    let server = server(zone([task("web", 1)]), Upstream::none()).await;
    let mut silent = Vec::new();
    for _ in 0..300 {
        silent.push(TcpStream::connect(server.at).await.unwrap());
    }
    ask_over_tcp(server.at).await;
    // The client did not have to wait until all others were closed for their silence.
    let is_open = |stream: TcpStream| {
        stream.into_std().unwrap().read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    let open = silent.into_iter().filter_map(|stream| is_open(stream).then_some(())).count();
    assert!((100..=DNS_CONNECTIONS_PER_ADDRESS_MAX).contains(&open), "{open}");
    server.stop().await;
}

#[tokio::test]
async fn connections_that_ask_all_the_time_do_not_keep_others_out() {
    let server = server(zone([task("web", 1)]), Upstream::none()).await;
    let mut busy = Vec::new();
    for _ in 0..DNS_CONNECTIONS_PER_ADDRESS_MAX {
        busy.push(TcpStream::connect(server.at).await.unwrap());
    }
    let asking = tokio::spawn(async move {
        let packet = query("web.marathon.mesos.", RecordType::A, None);
        let length = u16::try_from(packet.len()).unwrap().to_be_bytes();
        let framed = [&length[..], &packet].concat();
        for _ in 0..1000 {
            for stream in &mut busy {
                // The server may have closed it in favour of another client.
                let _ = stream.write_all(&framed).await;
            }
            sleep(Duration::from_millis(20)).await;
        }
    });
    ask_over_tcp(server.at).await;
    asking.abort();
    server.stop().await;
}

/// Asks for a name of the cluster over a new connection.
async fn ask_over_tcp(server: SocketAddr) {
    let mut stream = TcpStream::connect(server).await.unwrap();
    write(&mut stream, &query("web.marathon.mesos.", RecordType::A, None)).await;
    assert_eq!(first(&read(&mut stream).await), "10.0.0.1");
}

#[tokio::test]
async fn connections_that_wait_for_outside_names_do_not_keep_others_out() {
    // Each of them is asked for two seconds.
    let dead = [resolver(|_| None).await, resolver(|_| None).await, resolver(|_| None).await];
    let upstream = Upstream::fixed(dead.each_ref().map(|resolver| resolver.at));
    let server = server(zone([task("web", 1)]), upstream).await;
    ask_over_tcp(server.at).await;
    // Nothing yields from here on, so this is also a runtime that is too busy to start asking the resolvers.
    let send = |name: &str| {
        let mut stream = std::net::TcpStream::connect(server.at).unwrap();
        let packet = query(name, RecordType::A, None);
        let length = u16::try_from(packet.len()).unwrap().to_be_bytes();
        stream.write_all(&[&length[..], &packet].concat()).unwrap();
        stream
    };
    let start = Instant::now();
    let waiting: Vec<_> =
        (0..DNS_CONNECTIONS_PER_ADDRESS_MAX).map(|n| send(&format!("{n}.example.org."))).collect();
    std::thread::sleep(Duration::from_millis(200));
    let mut further = send("web.marathon.mesos.");
    further.set_read_timeout(Some(SOON)).unwrap();
    further.read_exact(&mut [0; 2]).expect("an answer");
    ask_over_tcp(server.at).await;
    drop(waiting);
    assert!(start.elapsed().as_secs() < 5, "the others had their answers by then");
    server.stop().await;
}

#[tokio::test]
async fn queries_of_a_client_that_reads_no_answers_are_not_answered_without_end() {
    const QUERIES: usize = 1000;
    // Each takes 64 KB, so the buffers of the kernel have space for a hundred or two.
    let large = |query: &[u8]| {
        Some(testing::reply(query, (0..4000_u16).map(|n| [10, 0, (n >> 8) as u8, n as u8]), 60))
    };
    let outside = resolver(large).await;
    let server = server(zone([]), Upstream::fixed([outside.at])).await;
    let mut stream = TcpStream::connect(server.at).await.unwrap();
    for n in 0..QUERIES {
        write(&mut stream, &query(&format!("{n}.example.org."), RecordType::A, None)).await;
        let start = Instant::now();
        while outside.asked() <= n {
            if start.elapsed().as_secs() > 0 {
                return;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }
    panic!("{QUERIES} answers wait for the client");
}

#[tokio::test]
async fn unsupported_queries_get_an_error_code() {
    let server = server(zone([task("web", 1)]), Upstream::none()).await;
    let good = query("web.marathon.mesos.", RecordType::A, None);
    let mut notify = good.clone();
    notify[2] = 4 << 3;
    let mut two = good.clone();
    two[5] = 2;
    for (packet, code) in [
        (notify, ResponseCode::NotImp),
        (two, ResponseCode::FormErr),
        (query("example.org.", RecordType::A, None), ResponseCode::Refused),
        (query("mesos.", RecordType::AXFR, None), ResponseCode::Refused),
    ] {
        let answer = Message::from_vec(&udp_bytes(server.at, &packet).await).unwrap();
        assert_eq!((answer.metadata.response_code, answer.metadata.id), (code, 0x4711));
    }
}

#[tokio::test]
async fn other_names_are_forwarded_byte_for_byte() {
    let dead = resolver(|_| None).await;
    let failing = resolver(|query| Some(packet::error(query, ResponseCode::ServFail))).await;
    let forged = |query: &[u8]| {
        let mut other = reply(query, 9, 60);
        packet::set_id(&mut other, packet::id(query).unwrap() ^ 1);
        Some(other)
    };
    let (forger, good) = (resolver(forged).await, resolver(|query| Some(reply(query, 2, 60))).await);
    let through = |resolvers: Vec<_>| async { server(zone([]), Upstream::fixed(resolvers)).await };

    let server = through(vec![failing.at, good.at]).await;
    let packet = query("Example.org.", RecordType::A, Some(1232));
    assert_eq!(udp_bytes(server.at, &packet).await, reply(&packet, 2, 60));
    assert_eq!((failing.asked(), good.asked()), (1, 1));

    let server = through(vec![dead.at, good.at]).await;
    let start = Instant::now();
    assert_eq!(ask(server.at, "example.org.", RecordType::A).await.answers.len(), 2);
    assert!(
        start.elapsed().as_secs() < 4 && dead.asked() >= 2,
        "the query was repeated before the resolver was given up"
    );

    let server = through(vec![forger.at, failing.at]).await;
    let answer = ask(server.at, "example.org.", RecordType::A).await;
    assert_eq!((answer.metadata.response_code, answer.answers.len()), (ResponseCode::ServFail, 0));
}

#[tokio::test]
async fn clients_get_whole_answers_of_resolvers_without_other_records() {
    let odd = |query: &[u8]| {
        let mut message = Message::from_vec(&reply(query, 1, u32::MAX)).unwrap();
        message.additionals = message.answers.clone();
        let mut bytes = message.to_vec().unwrap();
        if matches!(packet::first_label(query), Some(b"cut")) {
            // It has fewer answers than it says.
            bytes[7] = 255;
        }
        Some(bytes)
    };
    let outside = resolver(odd).await;
    let server = server(zone([]), Upstream::fixed([outside.at])).await;
    let answer = ask(server.at, "example.org.", RecordType::A).await;
    assert_eq!((answer.answers.len(), answer.additionals.len(), answer.edns.is_some()), (1, 0, true));
    assert_eq!(answer.answers[0].ttl, 3600);
    let cut = ask(server.at, "cut.example.org.", RecordType::A).await;
    assert_eq!(cut.metadata.response_code, ResponseCode::ServFail);
}

#[tokio::test]
async fn settings_decide_which_resolver_is_asked() {
    let general = resolver(|query| Some(reply(query, 1, 60))).await;
    let consul = resolver(|query| Some(reply(query, 2, 60))).await;
    let own = ForwardZone { domain: "consul".to_owned(), resolvers: ResolverList(vec![consul.at]) };
    for (resolvers, expected) in [(vec![general.at], ResponseCode::NoError), (vec![], ResponseCode::Refused)]
    {
        let resolvers = Some(ResolverList(resolvers));
        let settings = ForwardSettings { resolvers, zones: vec![own.clone()], ..ForwardSettings::default() };
        let server = server(zone([]), Upstream::new(&settings, Default::default)).await;
        assert_eq!(ask(server.at, "web.service.CONSUL.", RecordType::A).await.answers.len(), 2);
        assert_eq!(ask(server.at, "example.org.", RecordType::A).await.metadata.response_code, expected);
    }
}

#[tokio::test]
async fn questions_answers_and_forwards_are_counted() {
    let outside = resolver(|query| Some(reply(query, 1, 60))).await;
    let upstream = Upstream::fixed([outside.at]);
    let metrics = upstream.metrics().clone();
    let server = server(zone([task("web", 1)]), upstream).await;
    for name in ["web.marathon.mesos.", "other.marathon.mesos.", "example.org.", "example.org."] {
        ask(server.at, name, RecordType::A).await;
    }
    let mut stream = TcpStream::connect(server.at).await.unwrap();
    write(&mut stream, &query("web.marathon.mesos.", RecordType::A, None)).await;
    read(&mut stream).await;
    let counted = |counts: Vec<(&'static str, u64)>| -> Vec<_> {
        counts.into_iter().filter(|(_, count)| *count > 0).collect()
    };
    assert_eq!(counted(metrics.queries()), [("udp", 4), ("tcp", 1)]);
    assert_eq!(counted(metrics.responses()), [("NOERROR", 4), ("NXDOMAIN", 1)]);
    assert_eq!(counted(metrics.cache()), [("hit", 1), ("miss", 1)]);
    assert_eq!(counted(metrics.forwards().0), [("answered", 1)]);
}

#[tokio::test]
async fn truncated_answers_are_fetched_over_tcp_for_tcp_clients() {
    let (at, udp, tcp) = sockets().await;
    tokio::spawn(big_resolver(udp, tcp));
    let server = server(zone([]), Upstream::fixed([at])).await;
    let packet = query("example.org.", RecordType::A, None);
    let short = Message::from_vec(&udp_bytes(server.at, &packet).await).unwrap();
    assert!(short.metadata.truncation);
    let mut stream = TcpStream::connect(server.at).await.unwrap();
    write(&mut stream, &packet).await;
    assert_eq!(read(&mut stream).await.answers.len(), 100);
}

/// A resolver that truncates every answer on UDP, and has a hundred addresses on TCP.
async fn big_resolver(udp: UdpSocket, tcp: TcpListener) {
    tokio::spawn(async move {
        let mut buffer = vec![0; 4096];
        while let Ok((length, from)) = udp.recv_from(&mut buffer).await {
            udp.send_to(&packet::truncated(&buffer[..length]), from).await.unwrap();
        }
    });
    while let Ok((mut stream, _)) = tcp.accept().await {
        let question = read(&mut stream).await.to_vec().unwrap();
        write(&mut stream, &reply(&question, 100, 60)).await;
    }
}

#[tokio::test]
async fn ten_thousand_odd_packets_do_no_harm() {
    let server = server(zone([task("web", 1)]), Upstream::none()).await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server.at).await.unwrap();
    let mut random = fastrand::Rng::with_seed(53);
    let good = query("_http._web._tcp.marathon.mesos.", RecordType::SRV, Some(4096));
    let mut buffer = vec![0; 65_535];
    for round in 0..10_000 {
        let mut packet = good.clone();
        if round % 2 == 0 {
            packet = (0..random.usize(0..600)).map(|_| random.u8(..)).collect();
        } else {
            (0..random.usize(1..6)).for_each(|_| packet[random.usize(0..good.len())] = random.u8(..));
            packet.truncate(random.usize(0..=good.len()));
        }
        socket.send(&packet).await.unwrap();
        while socket.try_recv(&mut buffer).is_ok() {}
        if round % 100 == 0 {
            tokio::task::yield_now().await;
            assert_eq!(first(&ask(server.at, "web.marathon.mesos.", RecordType::A).await), "10.0.0.1");
        }
    }
    for _ in 0..200 {
        let mut stream = TcpStream::connect(server.at).await.unwrap();
        let junk: Vec<u8> = (0..random.usize(0..300)).map(|_| random.u8(..)).collect();
        let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, &junk).await;
    }
    let mut stream = TcpStream::connect(server.at).await.unwrap();
    write(&mut stream, &query("web.marathon.mesos.", RecordType::A, None)).await;
    assert_eq!(first(&timeout(SOON, read(&mut stream)).await.unwrap()), "10.0.0.1");
    server.stop().await;
}
