//! Binds the listeners before anything else starts, because a port in use is the most common mistake.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dqlited_etcd::server::{Endpoint, Serves, Socket};
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;

use crate::config::Config;
use crate::failure::Failure;
use crate::unix_socket::{self, SocketFile};
use crate::urls::{Address, Url};

/// Connections that can wait to be accepted. kube-apiserver opens more than a hundred at once.
const BACKLOG: u32 = 1024;

/// All bound listeners.
pub struct Bound {
    endpoints: Vec<Endpoint>,
    /// The URL of each, with the actual address and port.
    pub urls: Vec<(Serves, String)>,
    socket_files: Vec<SocketFile>,
}

impl Bound {
    fn loopback_listener(&self, port: u16) -> Option<&TcpListener> {
        self.endpoints.iter().find_map(|endpoint| match &endpoint.socket {
            Socket::Tcp(listener) if listener.local_addr().ok()? == (Ipv4Addr::LOCALHOST, port).into() => {
                Some(listener)
            }
            _ => None,
        })
    }

    /// The endpoints for the services, and the socket files to keep until the member stops.
    pub fn into_endpoints(self) -> (Vec<Endpoint>, Vec<SocketFile>) {
        (self.endpoints, self.socket_files)
    }
}

/// A TCP listener of this process, for the error message about another listener on the same port.
struct BoundPort {
    setting: String,
    address: SocketAddr,
}

/// Binds the client and metrics listeners.
pub async fn bind(config: &Config, tls: Option<Arc<ServerConfig>>) -> Result<Bound, Failure> {
    let clients = if config.listen_client_http.is_empty() { Serves::Clients } else { Serves::Grpc };
    let lists = [
        ("listen-client-urls", clients, &config.listen_client),
        ("listen-client-http-urls", Serves::Http, &config.listen_client_http),
        ("listen-metrics-urls", Serves::Metrics, &config.listen_metrics),
    ];
    let mut bound = Bound { endpoints: Vec::new(), urls: Vec::new(), socket_files: Vec::new() };
    let mut ports: Vec<BoundPort> = Vec::new();
    for (name, serves, urls) in lists {
        let setting = config.label(name);
        for url in urls {
            let tls = tls.clone().filter(|_| url.is_secure).map(TlsAcceptor::from);
            let (socket, shown) = match &url.address {
                Address::Tcp(host, port) => {
                    let failure = |error| tcp_failure(&setting, url, &error, &ports);
                    let beside = bound
                        .loopback_listener(*port)
                        .filter(|_| config.address.is_some() && url.is_unspecified());
                    let listener = bind_tcp(host, *port, beside).map_err(failure)?;
                    let address = listener.local_addr().map_err(failure)?;
                    ports.push(BoundPort { setting: format!("{setting}={url}"), address });
                    let scheme = if url.is_secure { "https" } else { "http" };
                    (Socket::Tcp(listener), format!("{scheme}://{address}"))
                }
                Address::Unix(path) => {
                    let (listener, file) = unix_socket::bind(path).map_err(|error| {
                        Failure::new(format!("{setting}: cannot listen on \"{url}\": {error}"))
                    })?;
                    bound.socket_files.push(file);
                    (Socket::Unix(listener), url.to_string())
                }
            };
            bound.endpoints.push(Endpoint { socket, tls, serves });
            bound.urls.push((serves, shown));
        }
    }
    Ok(bound)
}

/// Binds one peer listener.
pub fn bind_peer(config: &Config, url: &Url) -> Result<TcpListener, Failure> {
    let setting = config.label("listen-peer-urls");
    match &url.address {
        Address::Tcp(host, port) => {
            bind_tcp(host, *port, None).map_err(|error| tcp_failure(&setting, url, &error, &[]))
        }
        Address::Unix(_) => Err(Failure::usage(format!(
            "{setting}: \"{url}\" is a Unix socket, expected http:// or https://"
        ))),
    }
}

fn address_of(host: &str) -> io::Result<IpAddr> {
    match host {
        // Go also prefers the IPv4 address.
        "localhost" => Ok(Ipv4Addr::LOCALHOST.into()),
        host => host.parse().map_err(|_| io::ErrorKind::InvalidInput.into()),
    }
}

/// `beside`: a listener of this process on the same port, which keeps the connections to its own address. It was bound
/// without sharing, so a second member on this port is still refused.
fn bind_tcp(host: &str, port: u16, beside: Option<&TcpListener>) -> io::Result<TcpListener> {
    let address = address_of(host)?;
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    if let Some(other) = beside {
        rustix::net::sockopt::set_socket_reuseport(other, true)?;
        socket.set_reuseport(true)?;
    }
    socket.bind(SocketAddr::new(address, port))?;
    socket.listen(BACKLOG)
}

fn tcp_failure(setting: &str, url: &Url, error: &io::Error, ports: &[BoundPort]) -> Failure {
    let (host, port) = match &url.address {
        Address::Tcp(host, port) => (host.as_str(), *port),
        Address::Unix(_) => ("", 0),
    };
    let own = ports.iter().find(|bound| {
        bound.address.port() == port && address_of(host).is_ok_and(|ip| overlap(bound.address.ip(), ip))
    });
    match (error.kind(), own) {
        (io::ErrorKind::AddrInUse, Some(other)) => Failure::usage(format!(
            "{setting}: port {port} of \"{url}\" is already used by {}",
            other.setting
        )),
        (io::ErrorKind::AddrInUse, None) => {
            Failure::new(format!("{setting}: port {port} of \"{url}\" is in use by another process"))
                .hint(format!("`ss -ltnp sport = :{port}` shows which one"))
        }
        (io::ErrorKind::AddrNotAvailable, _) => {
            Failure::new(format!("{setting}: {host} in \"{url}\" is not an address of this machine"))
        }
        _ => Failure::new(format!("{setting}: cannot listen on \"{url}\": {error}")),
    }
}

/// Whether listeners on these two addresses conflict if they use the same port. `::` includes all IPv4
/// addresses.
fn overlap(one: IpAddr, other: IpAddr) -> bool {
    let covers = |all: IpAddr, one: IpAddr| all.is_unspecified() && (all.is_ipv6() || one.is_ipv4());
    one == other || covers(one, other) || covers(other, one)
}
