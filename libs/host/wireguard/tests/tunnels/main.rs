//! Tunnels between network namespaces, which need root.

mod machines;
mod others;

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use gantry_wireguard::{PrivateKey, TunnelBackend, TunnelPeer};
use harness::{WAIT_TIMEOUT, wait_for};
use ipnet::Ipv4Net;
use rustix::process::{Pid, Signal, getsid, kill_process};

use self::machines::{INTERFACE, PORT, TunnelMachine};

fn wait_for_end(machine: &TunnelMachine) {
    let is_gone = || machine.processes().is_empty() && machine.udp(Ipv4Addr::UNSPECIFIED, PORT).is_ok();
    wait_for("the end of the process", || Ok(is_gone())).unwrap();
}

#[test]
fn streams_cross_in_both_directions_and_the_first_packet_waits_for_the_handshake() {
    let [a, b] = TunnelMachine::pair();
    assert_eq!((a.handshake_age(&b), b.handshake_age(&a)), (None, None));
    let begun = Instant::now();
    assert_eq!(b.datagrams_to_reach(b.address(), &a, WAIT_TIMEOUT), Some(1));
    a.send_stream(&b);
    b.send_stream(&a);
    for age in [a.handshake_age(&b), b.handshake_age(&a)] {
        assert!(age.unwrap() < begun.elapsed() + Duration::from_secs(1), "{age:?}");
    }
}

#[test]
fn endpoints_may_be_ipv6_addresses() {
    let [mut a, mut b] = TunnelMachine::pair();
    for machine in [&mut a, &mut b] {
        machine.net.run(&format!("ip address add 2001:db8::{}/64 dev eth0 nodad", machine.number)).unwrap();
        machine.net.run("ip -4 address flush dev eth0").unwrap();
        machine.config.peers[0].endpoint.set_ip(format!("2001:db8::{}", 3 - machine.number).parse().unwrap());
        machine.ensure().unwrap();
    }
    a.send_stream(&b);
}

#[test]
fn a_peer_behind_nat_is_answered_where_it_sends_from() {
    for hides_first in [true, false] {
        let [a, b] = TunnelMachine::pair();
        let (hidden, mut public) = if hides_first { (a, b) } else { (b, a) };
        public.config.peers[0].endpoint = ([192, 0, 2, 99], 9).into();
        public.ensure().unwrap();
        assert!(hidden.reaches(&public));
        public.ensure().unwrap();
        public.send_stream(&hidden);
    }
}

#[test]
fn idle_peers_keep_sending() {
    let mut machines = TunnelMachine::pair();
    assert!(machines[0].reaches(&machines[1]));
    machines.iter().for_each(|machine| _ = machine.ensure().unwrap());
    // Without keepalives the last datagram follows ten seconds after the last packet.
    std::thread::sleep(Duration::from_secs(13));
    let received = |machine: &TunnelMachine| {
        let counters = machine.net.enter(|| std::fs::read_to_string("/proc/thread-self/net/snmp")).unwrap();
        let udp = counters.lines().rfind(|line| line.starts_with("Udp:")).unwrap();
        udp.split(' ').nth(1).unwrap().to_owned()
    };
    let before = machines.each_ref().map(received);
    wait_for("a keepalive of the second", || Ok(received(&machines[0]) != before[0])).unwrap();
    // The kernel also restarts its timer when it receives a keepalive, so it may send only once its peer is silent.
    machines[1].config.peers.clear();
    machines[1].ensure().unwrap();
    wait_for("a keepalive of the first", || Ok(received(&machines[1]) != before[1])).unwrap();
}

#[test]
fn a_peer_keeps_its_session_while_thousands_come_and_go() {
    let [mut a, mut b] = TunnelMachine::pair();
    assert!(a.reaches(&b));
    let begun = Instant::now();
    let stranger = |number: u16| TunnelPeer {
        public_key: [number.to_le_bytes(); 16].concat().try_into().unwrap(),
        endpoint: ([192, 0, 2, 99], number).into(),
        subnet: Ipv4Net::new(Ipv4Addr::from_bits(0x0a80_0000 + (u32::from(number) << 9)), 23).unwrap(),
    };
    for numbers in [2..2002, 2..2002, 1000..1300, 0..0] {
        for machine in [&mut a, &mut b] {
            machine.config.peers.truncate(1);
            machine.config.peers.extend(numbers.clone().map(stranger));
            machine.ensure().unwrap();
        }
        // A new session would have to wait for traffic.
        let least = begun.elapsed().saturating_sub(Duration::from_millis(20));
        assert!(a.handshake_age(&b).unwrap() >= least && b.handshake_age(&a).unwrap() >= least);
    }
    assert!(a.reaches(&b) && b.reaches(&a));
}

#[test]
fn a_removed_peer_is_cut_off_at_once_and_can_come_back() {
    for removes_first in [true, false] {
        let [a, b] = TunnelMachine::pair();
        let (mut here, there) = if removes_first { (a, b) } else { (b, a) };
        assert!(here.reaches(&there) && there.reaches(&here));
        let peers = std::mem::take(&mut here.config.peers);
        here.ensure().unwrap();
        assert!(there.is_cut_off_from(&here) && here.is_cut_off_from(&there));
        here.config.peers = peers;
        here.ensure().unwrap();
        assert!(here.reaches(&there) && there.reaches(&here));
    }
}

#[test]
fn a_peer_cannot_send_from_outside_its_subnet() {
    let [a, b] = TunnelMachine::pair();
    for (from, to) in [(&a, &b), (&b, &a)] {
        let foreign = Ipv4Addr::new(10, 9, 100 + from.number, 1);
        from.net.run(&format!("ip address add {foreign} dev lo")).unwrap();
        assert!(from.reaches(to));
        assert_eq!(from.datagrams_to_reach(foreign, to, Duration::from_millis(500)), None);
    }
}

#[test]
fn malformed_datagrams_do_no_harm() {
    let [a, b] = TunnelMachine::pair();
    assert!(a.reaches(&b));
    let (process, socket) = (b.processes(), a.udp(Ipv4Addr::UNSPECIFIED, 0).unwrap());
    for kind in 0..=5 {
        for length in [0, 3, 31, 32, 64, 92, 148, 1500, 65_507] {
            // The second word is the number of the first session.
            let mut datagram = vec![kind, 0, 0, 0, 1, 1, 0, 0, 99];
            datagram.resize(length, 0);
            socket.send_to(&datagram, b.as_peer().endpoint).unwrap();
        }
    }
    a.send_stream(&b);
    assert_eq!(b.processes(), process);
}

#[test]
fn key_and_port_change_in_place() {
    let [mut a, mut b] = TunnelMachine::pair();
    assert!(a.reaches(&b));
    for machine in [&mut a, &mut b] {
        (machine.config.private_key, machine.config.port) = (PrivateKey::generate(), PORT + 1);
    }
    (a.config.peers, b.config.peers) = (vec![b.as_peer()], vec![a.as_peer()]);
    for machine in [&a, &b] {
        machine.ensure().unwrap();
        machine.udp(Ipv4Addr::UNSPECIFIED, PORT).unwrap();
    }
    a.send_stream(&b);
}

#[test]
fn a_taken_port_is_named_and_changes_nothing() {
    let fails = |machine: &TunnelMachine| {
        let _holder = machine.udp(Ipv4Addr::UNSPECIFIED, machine.config.port).unwrap();
        let error = machine.ensure().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
        assert!(error.to_string().contains(&format!("UDP port {}", machine.config.port)), "{error}");
    };
    let new = TunnelMachine::new(1);
    fails(&new);
    assert!(!new.has_interface() && new.processes().is_empty());
    let [mut a, mut b] = TunnelMachine::pair();
    for machine in [&mut a, &mut b] {
        machine.config.port += 1;
        fails(machine);
    }
    assert!(a.reaches(&b));
}

#[test]
fn a_killed_process_is_replaced_and_its_interface_keeps_the_address() {
    let [a, b] = TunnelMachine::pair();
    assert!(a.reaches(&b));
    let process = Pid::from_raw(b.processes()[0]).unwrap();
    assert_eq!(getsid(Some(process)).unwrap(), process, "it must not share a terminal with its caller");
    kill_process(process, Signal::KILL).unwrap();
    wait_for_end(&b);
    assert_eq!(b.net.enter(|| b.tunnel.handshakes()).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(b.ensure().unwrap(), TunnelBackend::Userspace);
    // One datagram of the old session is enough to make the new process ask for another.
    let sender = a.udp(a.address(), 0).unwrap();
    sender.send_to(b"old", (b.address(), 9)).unwrap();
    let deadline = Instant::now() + Duration::from_secs(12);
    while b.handshake_age(&a).is_none() {
        assert!(Instant::now() < deadline, "the peer is left to find out by its timeout");
        std::thread::sleep(Duration::from_millis(20));
    }
    a.send_stream(&b);
}

#[test]
fn a_deleted_interface_ends_its_process_and_is_created_again() {
    let [a, b] = TunnelMachine::pair();
    for machine in [&a, &b] {
        machine.net.run(&format!("ip link del {INTERFACE}")).unwrap();
        wait_for_end(machine);
        machine.ensure().unwrap();
        machine.set_up_link();
    }
    a.send_stream(&b);
}

#[test]
fn a_process_whose_socket_is_deleted_makes_room_for_another() {
    let [a, b] = TunnelMachine::pair();
    std::fs::remove_file(&b.tunnel.control_socket).unwrap();
    wait_for_end(&b);
    b.ensure().unwrap();
    assert!(a.reaches(&b));
}

#[test]
fn removing_leaves_nothing_and_can_be_repeated() {
    for machine in TunnelMachine::pair() {
        for _ in 0..2 {
            machine.net.enter(|| machine.tunnel.remove()).unwrap();
            assert!(!machine.has_interface() && !machine.tunnel.control_socket.exists());
            machine.udp(Ipv4Addr::UNSPECIFIED, PORT).unwrap();
        }
        wait_for_end(&machine);
    }
}

#[test]
fn a_failed_start_gives_the_reason() {
    let mut machine = TunnelMachine::new(1);
    machine.net.run(&format!("ip link add {INTERFACE} type veth peer name other")).unwrap();
    let error = machine.ensure().unwrap_err().to_string();
    assert!(
        error.contains("cannot start the WireGuard process") && error.contains("/dev/net/tun"),
        "{error}"
    );
    machine.tunnel.interface = "sixteen-letters-".to_owned();
    assert_eq!(machine.ensure().unwrap_err().kind(), ErrorKind::InvalidInput);
}
