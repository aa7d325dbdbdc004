//! Sends single DNS queries to a server, to show that a name resolves and to find the tasks behind it.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, RecordType};

/// Time for a server to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The tasks behind a service name.
#[derive(Clone, Debug)]
pub struct ServiceAnswer {
    /// Their addresses and ports; never empty.
    pub addresses: Vec<SocketAddr>,
    /// Time for which the answer may be used.
    pub ttl: Duration,
}

/// Returns all tasks that `server` has for the service `name` (SRV). The addresses of the hosts come with a small answer,
/// and are asked for after a large one. Fails as soon as one question gets no answer, so that the caller asks another
/// server instead of waiting for this one again for each host.
pub fn service(server: SocketAddr, name: &str) -> anyhow::Result<ServiceAnswer> {
    let answer = query(server, name, RecordType::SRV)?;
    let mut addresses = Vec::new();
    for record in &answer.answers {
        let RData::SRV(service) = &record.data else { continue };
        let mut own = answer.additionals.iter().filter(|record| record.name == service.target);
        let ip = match own.find_map(|record| record.data.ip_addr()) {
            Some(ip) => Some(ip),
            // A task that has ended meanwhile has no address any more.
            None => first_address(&ask(server, &service.target.to_ascii(), RecordType::A)?),
        };
        addresses.extend(ip.map(|ip| SocketAddr::new(ip, service.port)));
    }
    let seconds = answer.answers.iter().map(|record| record.ttl).min().unwrap_or(0);
    ensure!(!addresses.is_empty(), "{server} has no address for {name}");
    Ok(ServiceAnswer { addresses, ttl: Duration::from_secs(seconds.into()) })
}

/// Returns the IPv4 address that `server` has for `name`.
pub fn address(server: SocketAddr, name: &str) -> anyhow::Result<IpAddr> {
    let answer = query(server, name, RecordType::A)?;
    first_address(&answer).with_context(|| format!("{server} has no address for {name}"))
}

fn first_address(answer: &Message) -> Option<IpAddr> {
    answer.answers.iter().find_map(|record| match &record.data {
        RData::A(address) => Some(IpAddr::V4(address.0)),
        _ => None,
    })
}

/// Returns the port that `server` has for the service `name` (SRV).
pub fn port(server: SocketAddr, name: &str) -> anyhow::Result<u16> {
    let answer = query(server, name, RecordType::SRV)?;
    let found = answer.answers.into_iter().find_map(|record| match record.data {
        RData::SRV(service) => Some(service.port),
        _ => None,
    });
    found.with_context(|| format!("{server} has no service {name}"))
}

fn query(server: SocketAddr, name: &str, kind: RecordType) -> anyhow::Result<Message> {
    let answer = ask(server, name, kind)?;
    if answer.answers.is_empty() {
        bail!("{server} answers {} for {name}", answer.metadata.response_code);
    }
    Ok(answer)
}

/// Returns the answer of `server` over UDP, whatever its code is. A port that is closed is an error at once, since the
/// socket is connected, as those of other resolvers are.
pub fn ask(server: SocketAddr, name: &str, kind: RecordType) -> anyhow::Result<Message> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(server)?;
    socket.send(&question(name, kind)?)?;
    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer).with_context(|| format!("{server} does not answer"))?;
    Ok(Message::from_vec(&buffer[..length])?)
}

/// Returns the answer of `server` over TCP, which has all records.
pub fn ask_over_tcp(server: SocketAddr, name: &str, kind: RecordType) -> anyhow::Result<Message> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let question = question(name, kind)?;
    let size = u16::try_from(question.len())?.to_be_bytes();
    stream.write_all(&[&size[..], &question[..]].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length).with_context(|| format!("{server} does not answer"))?;
    let mut answer = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut answer)?;
    Ok(Message::from_vec(&answer)?)
}

/// Returns the data of a record as zone files have it: an IP address, or the fields of a service.
pub fn data_text(data: &RData) -> String {
    match data {
        RData::SRV(service) => {
            format!("{} {} {} {}", service.priority, service.weight, service.port, service.target)
        }
        other => other.ip_addr().map(|ip| ip.to_string()).unwrap_or_default(),
    }
}

/// Returns an encoded question. Its id is always 1.
pub fn question(name: &str, kind: RecordType) -> anyhow::Result<Vec<u8>> {
    let mut question = Message::new(1, MessageType::Query, OpCode::Query);
    question.metadata.recursion_desired = true;
    let name = Name::from_ascii(format!("{}.", name.trim_end_matches('.')))?;
    question.add_query(Query::query(name, kind));
    Ok(question.to_vec()?)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::SRV;

    use super::*;

    /// A master may die between the answer about a service and those about its hosts.
    #[test]
    fn a_server_that_has_died_is_waited_for_once_and_not_for_each_host() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let answering = std::thread::spawn(move || {
            let mut packet = [0; 512];
            let (length, client) = server.recv_from(&mut packet).unwrap();
            let mut answer = Message::from_vec(&packet[..length]).unwrap();
            answer.metadata.message_type = MessageType::Response;
            let name = answer.queries[0].name().clone();
            for host in 1..=4 {
                let target = Name::from_ascii(format!("host{host}.mesos.")).unwrap();
                let data = RData::SRV(SRV::new(0, 1, 80, target));
                answer.add_answer(Record::from_rdata(name.clone(), 5, data));
            }
            server.send_to(&answer.to_vec().unwrap(), client).unwrap();
            // The socket stays open, so that no error comes back.
            server
        });
        let began = Instant::now();
        assert!(service(address, "_web._tcp.marathon.mesos").is_err());
        assert!(began.elapsed() < 2 * TIMEOUT, "{:?}", began.elapsed());
        drop(answering.join());
        let began = Instant::now();
        assert!(ask(address, "web.marathon.mesos", RecordType::A).is_err());
        assert!(began.elapsed() < TIMEOUT, "a closed port is an error at once");
    }
}
