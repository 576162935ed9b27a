//! Carries the connections to one member, with the delays and cuts of the links. It runs without privileges, and sees
//! only connections: nothing is lost, reordered or limited in rate.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Largest piece that is passed on at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Pieces that are on their way in one direction of a connection.
const PIECES_MAX: usize = 256;
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

use crate::links::Links;

/// The member behind a proxy.
#[derive(Clone, Debug)]
pub struct Target {
    /// Its place in the topology.
    pub member: usize,
    /// Where it listens.
    pub address: SocketAddr,
    /// The addresses from which the members connect, in the order of the topology.
    pub members: Vec<IpAddr>,
}

/// Accepts connections to a member. Never returns.
pub async fn run(links: Arc<Links>, listener: TcpListener, target: Target) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                // A caller that is no member is not delayed.
                let from =
                    target.members.iter().position(|member| *member == from.ip()).unwrap_or(target.member);
                tokio::spawn(carry(links.clone(), stream, from, target.clone()));
            }
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn carry(links: Arc<Links>, caller: TcpStream, from: usize, target: Target) -> io::Result<()> {
    // A connection begins with a round trip.
    links.open(from, target.member).await;
    links.open(target.member, from).await;
    tokio::time::sleep(links.topology().round_trip(from, target.member)).await;
    let called = TcpStream::connect(target.address).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    let ((from_caller, to_caller), (from_called, to_called)) = (caller.into_split(), called.into_split());
    let there = pass(&links, (from, target.member), from_caller, to_called);
    let back = pass(&links, (target.member, from), from_called, to_caller);
    tokio::try_join!(there, back).map(|_| ())
}

/// Passes on everything that one side sends, each piece after the delay of the link.
async fn pass(
    links: &Links,
    (from, to): (usize, usize),
    mut input: OwnedReadHalf,
    mut output: OwnedWriteHalf,
) -> io::Result<()> {
    let (send, mut sent) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    let reading = async {
        let send = send;
        loop {
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            if input.read_buf(&mut piece).await? == 0 {
                return Ok(());
            }
            if send.send((Instant::now() + links.take(from, to).delay, piece)).await.is_err() {
                return Ok(());
            }
        }
    };
    let writing = async {
        while let Some((due, piece)) = sent.recv().await {
            tokio::time::sleep_until(due).await;
            links.open(from, to).await;
            output.write_all(&piece).await?;
        }
        links.open(from, to).await;
        output.shutdown().await
    };
    tokio::try_join!(reading, writing).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Topology;

    const CALLER: usize = 2;
    const CALLED: usize = 0;

    /// A connection from `do1` to `datacenter1`, which sends everything back.
    async fn echo() -> (Arc<Links>, TcpStream) {
        let links = Arc::new(Links::new(Topology::find("four-machines").unwrap()));
        let behind = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, proxied) = (behind.local_addr().unwrap(), proxy.local_addr().unwrap());
        let other = IpAddr::from([127, 0, 0, 99]);
        let members = vec![other, other, IpAddr::from([127, 0, 0, 1]), other];
        tokio::spawn(run(links.clone(), proxy, Target { member: CALLED, address, members }));
        tokio::spawn(async move {
            let (mut stream, _) = behind.accept().await.unwrap();
            let (mut read, mut write) = stream.split();
            tokio::io::copy(&mut read, &mut write).await.unwrap();
        });
        (links, TcpStream::connect(proxied).await.unwrap())
    }

    async fn exchange(stream: &mut TcpStream) -> Duration {
        let begun = Instant::now();
        stream.write_all(b"ping").await.unwrap();
        let mut answer = [0; 4];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"ping");
        begun.elapsed()
    }

    #[tokio::test]
    async fn a_message_takes_a_round_trip_and_waits_while_its_link_is_cut() {
        let (links, mut stream) = echo().await;
        exchange(&mut stream).await;
        assert!(exchange(&mut stream).await >= Duration::from_millis(40));
        for (from, to) in [(CALLER, CALLED), (CALLED, CALLER)] {
            links.cut(from, to);
            let waits = tokio::time::timeout(Duration::from_millis(300), exchange(&mut stream)).await;
            assert!(waits.is_err(), "a message passed a cut link");
            links.heal();
            // The answer to the message that was held back.
            let mut answer = [0; 4];
            stream.read_exact(&mut answer).await.unwrap();
        }
        exchange(&mut stream).await;
    }

    #[tokio::test]
    async fn the_end_of_a_connection_arrives_after_everything_before_it() {
        let (_links, mut stream) = echo().await;
        let sent = vec![7; 1 << 20];
        let (mut read, mut write) = stream.split();
        let write = async {
            write.write_all(&sent).await.unwrap();
            write.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        let (_, read) = tokio::join!(write, read.read_to_end(&mut received));
        read.unwrap();
        assert!(received == sent);
    }
}
