//! Parses lists of URLs as etcd does, and describes what is wrong with an invalid one.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

/// The address that a listener binds to or that a client connects to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    /// Host (a name or an IP address without brackets) and port.
    Tcp(String, u16),
    /// Path of a Unix socket.
    Unix(PathBuf),
}

/// One URL of a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// The URL as given, without surrounding spaces and with its scheme in lower case.
    text: String,
    /// Whether it uses TLS: `https` or `unixs`.
    pub is_secure: bool,
    /// The address without the scheme.
    pub address: Address,
}

impl Url {
    /// Whether it stands for all addresses of the machine. A listener can use it, but nobody can connect to
    /// it.
    pub fn is_unspecified(&self) -> bool {
        matches!(&self.address, Address::Tcp(host, _) if host == "0.0.0.0" || host == "::")
    }

    /// Its IP address. Host names and Unix sockets have none.
    pub fn ip(&self) -> Option<IpAddr> {
        match &self.address {
            Address::Unix(_) => None,
            Address::Tcp(host, _) => host.parse().ok(),
        }
    }

    /// Whether only this machine can connect to it.
    pub fn is_local(&self) -> bool {
        match &self.address {
            Address::Unix(_) => true,
            Address::Tcp(host, _) => {
                host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            }
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses a comma-separated list. Like etcd, sorts it and removes duplicates.
pub fn list(text: &str) -> Result<Vec<Url>, String> {
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let mut urls = text.split(',').map(|part| parse(part.trim(), text)).collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// Parses a list of endpoints as etcd's clients do: endpoints without a scheme get the given one.
pub fn endpoints(text: &str, scheme: &str) -> Result<Vec<Url>, String> {
    let with_scheme = |part: &str| match part.trim() {
        "" => String::new(),
        part if part.contains("://") || part.starts_with("unix:") || part.starts_with("unixs:") => {
            part.into()
        }
        part => format!("{scheme}://{part}"),
    };
    list(&text.split(',').map(with_scheme).collect::<Vec<_>>().join(","))
}

fn parse(part: &str, whole: &str) -> Result<Url, String> {
    if part.is_empty() {
        return Err(format!("empty URL in {whole:?}"));
    }
    let (scheme, rest) = split_scheme(part)?;
    let is_secure = match scheme.as_str() {
        "https" | "unixs" => true,
        "http" | "unix" => false,
        _ => {
            return Err(format!(
                "unknown scheme {scheme:?} in {part:?}, expected http, https, unix or unixs"
            ));
        }
    };
    let address = if scheme.starts_with("unix") {
        let path = rest.strip_prefix("//").unwrap_or(rest);
        if path.is_empty() {
            return Err(format!("no path in {part:?}, expected unix:///path/to/socket"));
        }
        Address::Unix(PathBuf::from(path))
    } else {
        let rest = rest
            .strip_prefix("//")
            .ok_or_else(|| format!("no // after the scheme in {part:?}, expected {scheme}://HOST:PORT"))?;
        if let Some(at) = rest.find(['/', '?', '#']) {
            let (_, path) = rest.split_at(at);
            return Err(format!("unexpected {path:?} in {part:?}, expected {scheme}://HOST:PORT"));
        }
        if rest.contains('@') {
            return Err(format!("unexpected user name in {part:?}, expected {scheme}://HOST:PORT"));
        }
        host_port(rest)?
    };
    Ok(Url { text: format!("{scheme}:{rest}"), is_secure, address })
}

fn split_scheme(part: &str) -> Result<(String, &str), String> {
    let scheme = part.split_once(':').filter(|(scheme, rest)| {
        let is_word = !scheme.is_empty() && scheme.chars().all(|c| c.is_ascii_alphanumeric());
        is_word
            && (rest.starts_with("//") || scheme.starts_with("unix"))
            && !scheme.starts_with(|c: char| c.is_ascii_digit())
    });
    match scheme {
        Some((scheme, rest)) => Ok((scheme.to_ascii_lowercase(), rest)),
        // For a bare host, report the missing port rather than the missing scheme: people forget the port.
        None if !part.contains("://") && host_port(part).is_err() => {
            Err(host_port(part).expect_err("checked above"))
        }
        None => Err(format!("no scheme in {part:?}, expected http://, https://, unix:// or unixs://")),
    }
}

/// Splits `HOST:PORT`. IPv6 addresses must be in brackets.
pub fn host_port(text: &str) -> Result<Address, String> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (host, rest) =
                rest.split_once(']').ok_or_else(|| format!("no ] in {text:?}, expected [IPV6]:PORT"))?;
            let port =
                rest.strip_prefix(':').ok_or_else(|| format!("no port in {text:?}, expected [IPV6]:PORT"))?;
            (host, port)
        }
        None => {
            let (host, port) =
                text.rsplit_once(':').ok_or_else(|| format!("no port in {text:?}, expected HOST:PORT"))?;
            if host.contains(':') {
                return Err(format!("more than one colon in {text:?}, expected HOST:PORT or [IPV6]:PORT"));
            }
            (host, port)
        }
    };
    if port.is_empty() {
        return Err(format!("no port in {text:?}, expected HOST:PORT"));
    }
    let number = Some(port)
        .filter(|port| port.chars().all(|c| c.is_ascii_digit()))
        .and_then(|port| port.parse().ok())
        .ok_or_else(|| format!("invalid port {port:?} in {text:?}, expected a number from 0 to 65535"))?;
    Ok(Address::Tcp(host.to_string(), number))
}

/// Like etcd's `checkBindURLs`: a listener binds to an IP address or `localhost`, not to any other host name.
pub fn check_bind(url: &Url) -> Result<(), String> {
    match &url.address {
        Address::Unix(_) => Ok(()),
        Address::Tcp(host, _) if host == "localhost" || host.parse::<IpAddr>().is_ok() => Ok(()),
        Address::Tcp(host, _) => {
            Err(format!("cannot listen on host {host:?} of \"{url}\", expected an IP address or localhost"))
        }
    }
}

/// Like etcd's `checkHostURLs`: an advertised URL needs a host, or nobody could connect to it.
pub fn check_advertised(url: &Url) -> Result<(), String> {
    match &url.address {
        Address::Tcp(host, _) if host.is_empty() => Err(format!("no host in \"{url}\", expected HOST:PORT")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> Vec<(bool, Address)> {
        list(text).unwrap().into_iter().map(|url| (url.is_secure, url.address)).collect()
    }

    fn tcp(host: &str, port: u16) -> Address {
        Address::Tcp(host.into(), port)
    }

    #[test]
    fn lists_are_trimmed_sorted_and_free_of_duplicates() {
        assert_eq!(
            addresses("https://10.0.0.1:2379, https://127.0.0.1:2379,https://10.0.0.1:2379"),
            [(true, tcp("10.0.0.1", 2379)), (true, tcp("127.0.0.1", 2379))]
        );
        assert_eq!(addresses("HTTP://[::1]:1"), [(false, tcp("::1", 1))]);
        assert_eq!(list("HTTP://[::1]:1").unwrap()[0].to_string(), "http://[::1]:1");
        assert_eq!(addresses("unix:///run/a.sock"), [(false, Address::Unix("/run/a.sock".into()))]);
        assert_eq!(addresses("unixs://a.sock"), [(true, Address::Unix("a.sock".into()))]);
        assert_eq!(addresses("unix:/run/a.sock"), [(false, Address::Unix("/run/a.sock".into()))]);
        assert_eq!(addresses(" "), []);
    }

    #[test]
    fn endpoints_need_no_scheme() {
        let table = [
            ("127.0.0.1:2379", "https://127.0.0.1:2379"),
            ("localhost:1, http://a:1,[::1]:1", "http://a:1 https://[::1]:1 https://localhost:1"),
            ("unix:///run/a.sock,unixbox:1,unix:a", "https://unixbox:1 unix:///run/a.sock unix:a"),
        ];
        for (text, expected) in table {
            let found: Vec<String> = endpoints(text, "https").unwrap().iter().map(Url::to_string).collect();
            assert_eq!(found.join(" "), expected, "{text}");
        }
        let no_port = r#"no port in "127.0.0.1", expected HOST:PORT"#;
        assert_eq!(endpoints("127.0.0.1", "http"), Err(no_port.into()));
        assert_eq!(endpoints("a:1,", "http"), Err(r#"empty URL in "http://a:1,""#.into()));
    }

    #[test]
    fn errors_name_the_url_and_what_is_expected() {
        let table = [
            ("0.0.0.0", r#"no port in "0.0.0.0", expected HOST:PORT"#),
            ("http://0.0.0.0", r#"no port in "0.0.0.0", expected HOST:PORT"#),
            ("http://0.0.0.0:", r#"no port in "0.0.0.0:", expected HOST:PORT"#),
            (
                "0.0.0.0:2379",
                r#"no scheme in "0.0.0.0:2379", expected http://, https://, unix:// or unixs://"#,
            ),
            (
                "localhost:2379",
                r#"no scheme in "localhost:2379", expected http://, https://, unix:// or unixs://"#,
            ),
            ("http://a:1,", r#"empty URL in "http://a:1,""#),
            ("ftp://a:1", r#"unknown scheme "ftp" in "ftp://a:1", expected http, https, unix or unixs"#),
            ("http://a:1/", r#"unexpected "/" in "http://a:1/", expected http://HOST:PORT"#),
            ("https://a:1/v3", r#"unexpected "/v3" in "https://a:1/v3", expected https://HOST:PORT"#),
            ("http://u@a:1", r#"unexpected user name in "http://u@a:1", expected http://HOST:PORT"#),
            ("http://a:99999", r#"invalid port "99999" in "a:99999", expected a number from 0 to 65535"#),
            ("http://a:+1", r#"invalid port "+1" in "a:+1", expected a number from 0 to 65535"#),
            ("http://::1:2379", r#"more than one colon in "::1:2379", expected HOST:PORT or [IPV6]:PORT"#),
            ("http://[::1]", r#"no port in "[::1]", expected [IPV6]:PORT"#),
            ("http://[::1:2379", r#"no ] in "[::1:2379", expected [IPV6]:PORT"#),
            ("unix://", r#"no path in "unix://", expected unix:///path/to/socket"#),
        ];
        for (text, fault) in table {
            assert_eq!(list(text), Err(fault.to_string()), "{text}");
        }
    }

    #[test]
    fn listeners_need_an_ip_address_and_advertised_urls_a_host() {
        let url = |text: &str| list(text).unwrap().remove(0);
        for text in ["http://localhost:1", "http://0.0.0.0:1", "http://[::]:0", "unix://s"] {
            assert_eq!(check_bind(&url(text)), Ok(()));
        }
        assert_eq!(
            check_bind(&url("http://example.com:1")),
            Err(r#"cannot listen on host "example.com" of "http://example.com:1", expected an IP address or localhost"#.into())
        );
        assert_eq!(
            check_bind(&url("http://:1")),
            Err(r#"cannot listen on host "" of "http://:1", expected an IP address or localhost"#.into())
        );
        assert_eq!(check_advertised(&url("http://example.com:1")), Ok(()));
        assert_eq!(
            check_advertised(&url("http://:1")),
            Err(r#"no host in "http://:1", expected HOST:PORT"#.into())
        );
    }
}
