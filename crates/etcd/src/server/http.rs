//! The HTTP endpoints: health checks, versions, metrics, and the status for `dqlited status`.

use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::Full;
use hyper::body::Incoming;
use prometheus::IntCounter;

use super::endpoint::Serves;
use super::http_message::{Answer, Query, json, method_not_allowed, not_found};
use super::services::Services;
use super::{http_health, http_status};
use crate::metrics;
use crate::parts::Parts;
use crate::version;

/// Answers an HTTP request that is not a gRPC call.
pub async fn answer(services: &Services, serves: Serves, request: Request<Incoming>) -> Answer {
    let (head, _body) = request.into_parts();
    let query = Query::parse(head.uri.query().unwrap_or(""));
    answer_head(services, serves, &head.method, head.uri.path(), &query).await
}

async fn answer_head(
    services: &Services,
    serves: Serves,
    method: &Method,
    path: &str,
    query: &Query,
) -> Answer {
    // As in etcd, the answers of a metrics port have no CORS headers.
    if serves == Serves::Metrics {
        return route(services, serves, method, path, query).await;
    }
    let mut answer = if method == Method::OPTIONS {
        Response::new(Full::default())
    } else {
        route(services, serves, method, path, query).await
    };
    allow_browsers(&mut answer);
    answer
}

async fn route(services: &Services, serves: Serves, method: &Method, path: &str, query: &Query) -> Answer {
    if let Some(checked) = http_health::answer(services, method, path, query).await {
        return checked;
    }
    match path {
        // As in etcd, any method is accepted.
        "/metrics" => metrics_text(services),
        _ if serves == Serves::Metrics => not_found(),
        "/version" => get(method, || json(&versions())),
        "/dqlited/status" => {
            if method != Method::GET {
                return method_not_allowed();
            }
            http_status::answer(services).await
        }
        "/debug/vars" => {
            get(method, || json(&serde_json::json!({ "cmdline": std::env::args().collect::<Vec<_>>() })))
        }
        _ => not_found(),
    }
}

fn versions() -> serde_json::Value {
    serde_json::json!({
        "etcdserver": version::ETCD,
        "etcdcluster": version::ETCD_CLUSTER,
        "storage": version::ETCD_STORAGE,
        "dqlited": version::OWN,
    })
}

fn metrics_text(services: &Services) -> Answer {
    copy_counts(&services.parts);
    let node = &services.context.node;
    services.parts.metrics.peers.fill_in(node.member_id(), &node.peers());
    let text = services.parts.metrics.render(&node.status(), &node.counters(), services.parts.quota.size());
    let mut answer = Response::new(Full::from(text));
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(metrics::CONTENT_TYPE));
    answer
}

/// Updates the metrics with the counts of watches and leases before a scrape.
fn copy_counts(parts: &Parts) {
    let (metrics, stats) = (&parts.metrics.watches, parts.hub.stats());
    metrics.streams.set(stats.streams as i64);
    metrics.watchers.set(stats.watchers as i64);
    metrics.slow_watchers.set(stats.unsynced_watchers as i64);
    metrics.pending_events.set(stats.pending_events as i64);
    raise(&metrics.events_sent, stats.events);
    let (metrics, stats) = (&parts.metrics.leases, parts.leases.stats());
    raise(&metrics.renewed, stats.renewed);
    raise(&metrics.expired, stats.expired);
}

/// Raises a counter to a value. Concurrent scrapes may raise it slightly too far, but no count is lost.
fn raise(counter: &IntCounter, to: u64) {
    counter.inc_by(to.saturating_sub(counter.get()));
}

fn get(method: &Method, answer: impl FnOnce() -> Answer) -> Answer {
    if method == Method::GET { answer() } else { method_not_allowed() }
}

/// Adds the CORS headers that etcd sends with every answer.
fn allow_browsers(answer: &mut Answer) {
    let headers = answer.headers_mut();
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE"),
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "accept, content-type, authorization"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    #[test]
    fn versions_contain_those_of_etcd_and_ours() {
        let versions = versions().to_string();
        for part in
            [r#""etcdserver":"3.7.3""#, r#""etcdcluster":"3.7.0""#, r#""storage":"3.7.0""#, r#""dqlited":""#]
        {
            assert!(versions.contains(part), "{versions}");
        }
    }

    #[test]
    fn a_refused_method_gets_the_allowed_one_in_the_answer() {
        let answer = get(&Method::POST, || json(&serde_json::json!({})));
        assert_eq!(answer.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(answer.headers()[header::ALLOW], "GET");
        assert_eq!(answer.headers()[header::X_CONTENT_TYPE_OPTIONS], "nosniff");
    }
}
