//! The process of a tunnel for this crate's tests, which thus need no `clusterctl`.

fn main() -> std::io::Result<()> {
    match &std::env::args().collect::<Vec<_>>()[..] {
        [_, interface, socket] => gantry_wireguard::serve(interface, socket.as_ref()),
        _ => Err(std::io::Error::other("usage: test-tunnel INTERFACE SOCKET")),
    }
}
