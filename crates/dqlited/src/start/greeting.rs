//! The text on stdout when the member is ready: its addresses, and commands to try.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use dqlited_etcd::server::Serves;
use dqlited_raft::Node;

use crate::config::Config;
use crate::output::Output;
use crate::version;

/// The name of the program if the first argument is missing.
const NAME: &str = "dqlited";
/// The default of `dqlited status --endpoints`.
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:2379";

/// Prints the greeting. Errors are ignored: a closed stdout must not stop the member.
pub fn print(config: &Config, node: &Node, urls: &[(Serves, String)], output: Output) {
    let ids = Ids { member: node.member_id().0, cluster: node.cluster_id() };
    let called = std::env::args_os().next().unwrap_or_else(|| NAME.into());
    let program = program(Path::new(&called), &std::env::var_os("PATH").unwrap_or_default());
    let json = serde_json::json!({
        "name": config.name,
        "member_id": format!("{:x}", ids.member),
        "cluster_id": format!("{:x}", ids.cluster),
        "version": version::OWN,
        "listen_urls": Vec::from_iter(urls.iter().map(|(_, url)| url)),
        "data_dir": config.data_dir,
    });
    let _ = output.print(&json, &lines(config, &ids, urls, &program));
}

/// What to type in a shell to run this program: its name if PATH finds it, otherwise the path with which it
/// was called.
fn program(called: &Path, path: &OsStr) -> String {
    let Some(name) = called.file_name() else { return NAME.to_string() };
    let was_called_by_name = called.parent().is_none_or(|parent| parent.as_os_str().is_empty());
    // The shell runs the first match.
    let first = std::env::split_paths(path).map(|folder| folder.join(name)).find(|found| found.is_file());
    let path = first.and_then(|found| fs::canonicalize(found).ok());
    let is_found = path.is_some() && path == fs::canonicalize(called).ok();
    let text = if was_called_by_name || is_found { Path::new(name) } else { called };
    let text = text.display().to_string();
    if text.contains(char::is_whitespace) { format!("'{text}'") } else { text }
}

struct Ids {
    member: u64,
    cluster: u64,
}

fn lines(config: &Config, ids: &Ids, urls: &[(Serves, String)], program: &str) -> String {
    let mut text = format!(
        "dqlited {} is ready (etcd API {})\n  member   {:x} ({})\n  cluster  {:x}\n",
        version::OWN,
        version::etcd(),
        ids.member,
        config.name,
        ids.cluster
    );
    for (serves, url) in urls {
        let what = match serves {
            Serves::Clients => "clients",
            Serves::Grpc => "gRPC",
            Serves::Http => "HTTP",
            Serves::Metrics => "metrics",
        };
        let _ = writeln!(text, "  {what:<8} {url}");
    }
    if let Some(address) = &config.address {
        let _ = writeln!(text, "  members  {}", address.peer_url());
    }
    let _ = writeln!(text, "  {:<8} {}", "data", config.data_dir.display());
    let mut lines = Vec::new();
    if let Some(endpoint) = first(urls, &[Serves::Clients, Serves::Grpc]) {
        let tls = tls_flags(config, &endpoint);
        lines.push(format!("etcdctl --endpoints={endpoint}{tls} put hello world"));
        lines.push(format!("etcdctl --endpoints={endpoint}{tls} get hello"));
    }
    if config.address.is_some() {
        lines.extend([format!("{program} status"), format!("{program} add-node")]);
    } else if let Some(endpoint) = first(urls, &[Serves::Clients, Serves::Http]) {
        let tls = tls_flags(config, &endpoint);
        let endpoints =
            if endpoint == DEFAULT_ENDPOINT { String::new() } else { format!(" --endpoints={endpoint}") };
        lines.push(format!("{program} status{endpoints}{tls}"));
    }
    let _ = writeln!(text, "Try:");
    for line in lines {
        let _ = writeln!(text, "  {line}");
    }
    text
}

/// A URL with which this machine reaches the first listener that serves one of these.
fn first(urls: &[(Serves, String)], wanted: &[Serves]) -> Option<String> {
    urls.iter().find(|(serves, _)| wanted.contains(serves)).map(|(_, url)| reachable(url))
}

fn tls_flags(config: &Config, endpoint: &str) -> &'static str {
    match (&config.tls, endpoint.starts_with("https") || endpoint.starts_with("unixs")) {
        (Some(tls), true) if tls.client_ca.is_some() => " --cacert=CA --cert=CERT --key=KEY",
        (Some(_), true) => " --cacert=CA",
        _ => "",
    }
}

/// Replaces the address for all interfaces by loopback, to which this machine can connect.
fn reachable(url: &str) -> String {
    url.replace("://0.0.0.0:", "://127.0.0.1:").replace("://[::]:", "://[::1]:")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    const IDS: Ids = Ids { member: 0x8e9e_05c5_2164_694d, cluster: 0xcdf8_1819_4e3a_8c32 };

    fn config(flags: &[(&'static str, &str)]) -> Config {
        let flags = flags.iter().map(|(name, text)| (*name, text.to_string())).collect();
        Config::from_settings(Settings::read(flags, []).unwrap()).unwrap()
    }

    #[test]
    fn it_shows_ids_addresses_and_commands_to_try() {
        let text = lines(&config(&[]), &IDS, &[(Serves::Clients, "http://127.0.0.1:2379".into())], NAME);
        let expected = format!(
            "dqlited {} is ready (etcd API {})
  member   8e9e05c52164694d (default)
  cluster  cdf818194e3a8c32
  clients  http://127.0.0.1:2379
  data     dqlited.data
Try:
  etcdctl --endpoints=http://127.0.0.1:2379 put hello world
  etcdctl --endpoints=http://127.0.0.1:2379 get hello
  dqlited status
",
            version::OWN,
            version::etcd()
        );
        assert_eq!(text, expected);
    }

    #[test]
    fn the_program_is_named_as_a_shell_can_run_it() {
        let dir = tempfile::tempdir().unwrap();
        let (installed, built) = (dir.path().join("bin"), dir.path().join("my target"));
        for folder in [&installed, &built] {
            fs::create_dir(folder).unwrap();
            fs::write(folder.join("dqlited"), "").unwrap();
        }
        let path = std::env::join_paths([Path::new("/nowhere"), &installed]).unwrap();
        assert_eq!(program(Path::new("dqlited"), &path), "dqlited");
        assert_eq!(program(&installed.join("dqlited"), &path), "dqlited");
        assert_eq!(
            program(&installed.join("dqlited"), OsStr::new("")),
            installed.join("dqlited").to_str().unwrap()
        );
        // PATH finds another program with this name first.
        assert_eq!(program(&built.join("dqlited"), &path), format!("'{}'", built.join("dqlited").display()));
    }

    #[test]
    fn the_status_command_uses_the_http_listener_if_there_is_one() {
        let urls =
            [(Serves::Grpc, "http://127.0.0.1:2379".into()), (Serves::Http, "http://127.0.0.1:2381".into())];
        let text = lines(&config(&[]), &IDS, &urls, "target/release/dqlited");
        assert!(
            text.contains("  gRPC     http://127.0.0.1:2379\n  HTTP     http://127.0.0.1:2381\n"),
            "{text}"
        );
        assert!(text.contains("  etcdctl --endpoints=http://127.0.0.1:2379 get hello\n"), "{text}");
        let command = "  target/release/dqlited status --endpoints=http://127.0.0.1:2381\n";
        assert!(text.ends_with(command), "{text}");
    }

    #[test]
    fn the_commands_to_try_work_with_tls_and_unspecified_addresses() {
        let config = config(&[
            ("listen-client-urls", "https://0.0.0.0:1"),
            ("advertise-client-urls", "https://a:1"),
            ("cert-file", "c"),
            ("key-file", "k"),
            ("trusted-ca-file", "ca"),
        ]);
        let urls =
            [(Serves::Clients, "https://0.0.0.0:1".into()), (Serves::Metrics, "http://127.0.0.1:2".into())];
        let text = lines(&config, &IDS, &urls, NAME);
        assert!(text.contains("  metrics  http://127.0.0.1:2\n"), "{text}");
        assert!(
            text.ends_with(
                "  dqlited status --endpoints=https://127.0.0.1:1 --cacert=CA --cert=CERT --key=KEY\n"
            ),
            "{text}"
        );
    }
}
