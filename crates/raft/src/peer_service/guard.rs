//! Lets through only calls whose caller has proven to be a member, before anything of their messages is read.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use dqlited_proto::peer::peer_server::PeerServer;
use futures::future::BoxFuture;
use http::{Request, Response};
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tower::Service;

use crate::peer_service::service::Handler;
use crate::transport::join_confirmation::CONFIRM_CALL;
use crate::transport::passport::PASSPORT;
use crate::transport::peers::MESSAGE_BYTES_MAX;
use crate::transport::receive_limit::UNPROVEN_BYTES_MAX;
use crate::transport::server::Connection;

/// The methods that are answered before the caller has proven who it is.
const OPEN_METHODS: [&str; 2] = ["/dqlited.peer.Peer/Meet", CONFIRM_CALL];
/// A joining member calls this without a passport, since it is no member yet. A member may forward the call.
const JOIN: &str = "/dqlited.peer.Peer/Join";
/// Members may call this one while the called member is still starting.
pub(super) const ANNOUNCE: &str = "/dqlited.peer.Peer/Announce";
/// These calls arrive whatever the state of an election is, so a muted leader must not take them for contact.
const BACKGROUND_METHODS: [&str; 3] = ["/dqlited.peer.Peer/Probe", "/dqlited.peer.Peer/Describe", ANNOUNCE];

/// The peer service behind the check of its callers.
#[derive(Clone)]
pub(super) struct GuardedService {
    handler: Arc<Handler>,
    for_members: PeerServer<Handler>,
    for_others: PeerServer<Handler>,
}

impl GuardedService {
    pub(super) fn new(handler: Arc<Handler>) -> GuardedService {
        let server = |bytes_max| PeerServer::from_arc(handler.clone()).max_decoding_message_size(bytes_max);
        let (for_members, for_others) = (server(MESSAGE_BYTES_MAX), server(UNPROVEN_BYTES_MAX));
        GuardedService { handler, for_members, for_others }
    }

    async fn answer(mut self, mut request: Request<Body>) -> Result<Response<Body>, Infallible> {
        let Some(connection) = request.extensions().get::<Connection>().cloned() else {
            return Ok(Status::internal("the call has no connection").into_http());
        };
        let open = connection.limit.call();
        let method = request.uri().path();
        let joins = method == JOIN && !request.headers().contains_key(PASSPORT);
        if joins || OPEN_METHODS.contains(&method) {
            let answer = self.for_others.call(request).await;
            if let Ok(answer) = &answer {
                report_refusal(&connection, answer);
            }
            return answer;
        }
        let metadata = MetadataMap::from_headers(std::mem::take(request.headers_mut()));
        let checking = connection.limit.checking();
        let proven =
            self.handler.authenticate(request.uri().path(), &metadata, connection.certificate.clone()).await;
        *request.headers_mut() = metadata.into_headers();
        match proven {
            Ok(_) if !connection.is_of_member() => {
                Ok(Status::unavailable("this member has too many connections of other members").into_http())
            }
            Ok(caller) => {
                drop(checking);
                connection.traffic.get_or_init(|| self.handler.peers.traffic(caller.0));
                if !BACKGROUND_METHODS.contains(&request.uri().path()) {
                    self.handler.peers.note_call(caller.0);
                }
                request.extensions_mut().insert(caller);
                self.for_members.call(request).await
            }
            Err(refusal) => {
                // Unavailable: this member is starting or stopping, which is not the fault of the caller.
                if refusal.code() != Code::Unavailable {
                    connection.refused(refusal.message());
                }
                // Before the check ends: otherwise the connection would end because of what this call has sent.
                drop(open);
                drop(checking);
                // The refusal concerns the member that has forwarded the join. The new member should ask again.
                let is_join = request.uri().path() == JOIN;
                Ok(if is_join { Status::unavailable(refusal.message()) } else { refusal }.into_http())
            }
        }
    }
}

/// Reports an answer that tells the caller to change something. Members that are only starting call again.
fn report_refusal(connection: &Connection, answer: &Response<Body>) {
    if let Some(status) = Status::from_header_map(answer.headers())
        && !matches!(status.code(), Code::Ok | Code::Unavailable)
    {
        connection.refused(status.message());
    }
}

impl Service<Request<Body>> for GuardedService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().answer(request))
    }
}
