//! The emulated network between members in network namespaces (`crates/wan`), and a stop that depends on it.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dqlited_proto::etcdserverpb::PutRequest;
use dqlited_proto::etcdserverpb::kv_client::KvClient;
use dqlited_tests::four_machines::{DATACENTER1, DO1, DO2, FourMachines};
use dqlited_tests::power::may_cut;
use dqlited_wan::network::{Network, client_address, member_address};
use dqlited_wan::{Links, Topology};
use tokio::net::TcpSocket;

const PORT: u16 = 7;

/// Sends back everything that one connection sends.
fn echo(listener: &TcpListener) -> std::io::Result<()> {
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let mut piece = [0; 4096];
    loop {
        let length = stream.read(&mut piece)?;
        if length == 0 {
            return Ok(());
        }
        stream.write_all(&piece[..length])?;
    }
}

/// Connects from the place of a member's client.
fn connect(member: usize, to: SocketAddr) -> Result<TcpStream> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let stream = runtime.block_on(async {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::new(IpAddr::V4(client_address(member)), 0))?;
        socket.connect(to).await?.into_std()
    })?;
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn round_trip(stream: &mut TcpStream) -> std::io::Result<Duration> {
    let begun = Instant::now();
    stream.write_all(b"ping")?;
    stream.read_exact(&mut [0; 4])?;
    Ok(begun.elapsed())
}

/// In a thread of its own, because the namespace of a thread cannot be left again.
#[test]
fn members_in_namespaces_have_the_distances_of_their_topology_and_can_be_cut_off() -> Result<()> {
    if !may_cut() {
        return Ok(());
    }
    let network = Network::start(Arc::new(Links::new(Topology::find("four-machines").unwrap())), 1)?;
    let links = network.links().clone();
    let at = SocketAddr::new(IpAddr::V4(member_address(0)), PORT);
    let listener = network.member(0).run(move || TcpListener::bind(at))?;
    let server = thread::spawn(move || echo(&listener));
    // `do1` is 40 ms away.
    let mut stream = connect(2, at)?;
    let times = (0..20).map(|_| round_trip(&mut stream)).collect::<std::io::Result<Vec<_>>>()?;
    let least = times.iter().min().expect("20 times");
    ensure!((40..60).contains(&least.as_millis()), "{times:?}");

    links.cut(links.client(2), 0);
    stream.set_read_timeout(Some(Duration::from_millis(300)))?;
    ensure!(round_trip(&mut stream).is_err(), "a packet passed a cut link");
    links.heal();
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    // The answer to the request that TCP repeats.
    stream.read_exact(&mut [0; 4])?;
    round_trip(&mut stream)?;
    drop(stream);
    server.join().expect("the server has not panicked")?;
    Ok(())
}

#[tokio::test]
async fn a_stopping_voter_stays_for_a_moment_while_the_others_cannot_commit_without_it() -> Result<()> {
    if !may_cut() {
        return Ok(());
    }
    let logs = tempfile::tempdir()?;
    let mut machines = FourMachines::new(logs.path())?;
    machines.found().await?;
    machines.join(DATACENTER1).await?;
    machines.join(DO2).await?;
    machines.settle().await?;
    machines.change_links(&[DO2], &[DATACENTER1, DO1], |link| link.is_cut = true);

    // Each of these puts needs the member that stops.
    let mut client = KvClient::new(machines.hosts[DO1].connect().await?);
    let (begun, mut served) = (Instant::now(), Duration::ZERO);
    let writing = async {
        while client.put(PutRequest { key: "key".into(), ..Default::default() }).await.is_ok() {
            served = begun.elapsed();
        }
        std::future::pending().await
    };
    tokio::select! {
        stopped = machines.hosts[DATACENTER1].stop() => stopped?,
        () = writing => {}
    }
    // The leader waits a second for `do2`. The rest is a margin for a busy machine.
    ensure!(served > Duration::from_millis(500), "the last put was acknowledged after {served:?}");
    Ok(())
}
