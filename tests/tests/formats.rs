//! Each version reads the data directories, snapshots and messages of all earlier versions.
//!
//! `tests/fixtures` has a folder for each version. `DQLITED_WRITE_FIXTURES=NAME cargo test -p dqlited-tests
//! --test formats` adds one. Existing folders are never changed.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use dqlited_proto::etcdserverpb::kv_client::KvClient;
use dqlited_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use dqlited_proto::etcdserverpb::{
    HashKvRequest, LeaseGrantRequest, MoveLeaderRequest, RangeRequest, StatusRequest,
};
use dqlited_proto::peer;
use dqlited_tests::api::Api;
use dqlited_tests::cluster::{Member, MemberOptions, free_port};
use dqlited_tests::power::{self, Disk};
use dqlited_tests::recording::{Player, Recorder};
use dqlited_tests::tables;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tonic::Status;

/// How long a member may take to reach the expected state.
const STATE_MAX: Duration = Duration::from_secs(20);
/// Addresses of the recorded members.
const PEERS: [&str; 3] = ["127.77.0.1:2380", "127.77.0.2:2380", "127.77.0.3:2380"];
/// Address on which the recorded member itself listens, behind the recorder.
const RECORDED: &str = "127.77.0.3:2381";

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures")
}

/// The versions that have recorded a file of this kind. A version records what is new in it.
fn versions_with(file: &str) -> Result<Vec<PathBuf>> {
    let mut found: Vec<PathBuf> = Vec::new();
    for entry in fs::read_dir(fixtures()).context("tests/fixtures")? {
        found.push(entry?.path());
    }
    found.retain(|version| version.join(file).exists());
    ensure!(!found.is_empty(), "no folder in tests/fixtures has {file}");
    Ok(found)
}

fn tar(arguments: &[&str], folder: &Path) -> Result<()> {
    let output = Command::new("tar").args(arguments).arg("-C").arg(folder).arg(".").output()?;
    ensure!(output.status.success(), "tar {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn pack(folder: &Path, to: &Path) -> Result<()> {
    tar(&["-czSf", &to.to_string_lossy()], folder)
}

/// Unpacks a data directory into a new folder.
fn unpacked(archive: &Path) -> Result<tempfile::TempDir> {
    let folder = tempfile::tempdir()?;
    tar(&["-xzf", &archive.to_string_lossy()], folder.path())?;
    Ok(folder)
}

fn write_packed(to: &Path, text: &str) -> Result<()> {
    let mut encoder = GzEncoder::new(File::create(to)?, Compression::best());
    encoder.write_all(text.as_bytes())?;
    encoder.finish()?;
    Ok(())
}

fn read_packed(from: &Path) -> Result<String> {
    let mut text = String::new();
    GzDecoder::new(fs::File::open(from)?).read_to_string(&mut text)?;
    Ok(text)
}

/// All keys of a member, and the hash of their history.
async fn state(member: &Member) -> Result<String> {
    state_at(member, 0).await
}

/// The same at a given revision.
async fn state_at(member: &Member, revision: i64) -> Result<String> {
    let channel = member.connect().await?;
    let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(64 << 20);
    let all = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        serializable: true,
        revision,
        ..Default::default()
    };
    let mut text = String::new();
    for kv in kv.range(all).await?.into_inner().kvs {
        let (key, value) = (String::from_utf8_lossy(&kv.key), String::from_utf8_lossy(&kv.value));
        let dqlited_proto::mvccpb::KeyValue { create_revision, mod_revision, version, lease, .. } = kv;
        writeln!(text, "{key} {create_revision} {mod_revision} {version} {lease:x} {value}")?;
    }
    let hash = MaintenanceClient::new(channel).hash_kv(HashKvRequest { revision }).await?.into_inner();
    writeln!(text, "hash {:x} at {} above {}", hash.hash, hash.hash_revision, hash.compact_revision)?;
    Ok(text)
}

/// Waits until a member has this state.
async fn wait_for_state(member: &Member, expected: &str) -> Result<()> {
    let begun = Instant::now();
    loop {
        // The member may still be starting.
        let found = state(member).await.unwrap_or_else(|error| format!("{error:#}"));
        if found == expected {
            return Ok(());
        }
        ensure!(
            begun.elapsed() < STATE_MAX,
            "the member has\n{found}\ninstead of\n{expected}\n{}",
            member.log()
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The same for a member without a leader. Its API does not answer, so the database is read directly.
async fn wait_for_keys(member: &Member, expected: &str) -> Result<()> {
    // Without the mod revisions and the hash, which only the API reports.
    let lines = expected.lines().filter(|line| !line.starts_with("hash "));
    let expected: String = lines
        .map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            format!("{} {} {} {} {}\n", words[0], words[1], words[3], words[4], words[5])
        })
        .collect();
    let begun = Instant::now();
    loop {
        let found = tables::keys(&member.data_dir).unwrap_or_else(|error| format!("{error:#}"));
        if found == expected {
            return Ok(());
        }
        ensure!(
            begun.elapsed() < STATE_MAX,
            "the member has\n{found}\ninstead of\n{expected}\n{}",
            member.log()
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Puts with a lease, and deletes.
async fn writes(api: &mut Api, name: &str, count: usize) -> Result<()> {
    let lease = LeaseGrantRequest { ttl: 1_000_000, id: 0 };
    let lease = api.lease.lease_grant(lease).await?.into_inner().id;
    for number in 0..count {
        api.put_leased(&format!("{name}/{}", number % 20), format!("{number}"), lease).await?;
        if number % 7 == 0 {
            api.delete(&format!("{name}/{}", number % 20)).await?;
        }
    }
    Ok(())
}

/// Options to start a member on the data directory of a former cluster member.
fn follower(data_dir: &Path) -> MemberOptions {
    MemberOptions { data_dir: Some(data_dir.to_path_buf()), ..MemberOptions::dqlited() }
        .flag("--name", "n2")
        .flag("--snapshot-count", "100")
}

/// Requests that only a leader gets, so they are not in the recording of a follower. One of each kind, with
/// all fields set.
fn questions() -> [(&'static str, Vec<u8>); 6] {
    let leader = Some(peer::LeaderId { term: 3, node: 7 });
    let last = Some(peer::LogId { leader, index: 9 });
    let join = peer::JoinRequest {
        public_key: Default::default(),
        protocol: 2,
        peer_urls: vec!["http://n4:2380".to_string()],
        incarnation: "abc".to_string(),
        secret: 8,
        name: "n4".to_string(),
    };
    let propose = peer::ProposeRequest { leader, sequence: 5, entry: b"entry"[..].into() };
    [
        ("join", join.encode_to_vec()),
        ("confirm", peer::ConfirmCallRequest { called: 7, secret: 8 }.encode_to_vec()),
        ("change", peer::CheckChangeRequest { member: 7, is_promotion: true }.encode_to_vec()),
        ("propose", propose.encode_to_vec()),
        ("transfer", peer::TransferRequest { leader, last }.encode_to_vec()),
        ("ask", peer::LeaderQueryRequest { query: b"question"[..].into() }.encode_to_vec()),
    ]
}

/// Answers of a member, one of each kind with all fields set. Only members get them, so they are in no
/// recording either.
fn answers() -> Vec<(&'static str, Vec<u8>)> {
    let leader = Some(peer::LeaderId { term: 3, node: 7 });
    let place = peer::LogId { leader, index: 9 };
    let higher = peer::Ballot { candidate: leader, is_committed: true };
    let (last, ballot) = (Some(place), Some(higher));
    let append = |outcome| peer::AppendResponse { outcome: Some(outcome) }.encode_to_vec();
    let founder = peer::Founder {
        public_key: Default::default(),
        member: 7,
        incarnation: "abc".to_string(),
        peer_urls: vec!["http://n4:2380".to_string()],
    };
    let member = peer::ClusterMember {
        public_key: Default::default(),
        member: 7,
        incarnation: "abc".to_string(),
        peer_urls: vec!["http://n4:2380".to_string()],
    };
    let cluster_token = "token".to_string();
    let join = peer::JoinResponse { cluster_id: 5, cluster_token, member: 7, members: vec![member] };
    let vote = peer::VoteResponse { is_considered: true, ballot, is_granted: true, last };
    vec![
        ("matched", append(peer::append_response::Outcome::Matched(peer::Matched { last }))),
        ("conflict", append(peer::append_response::Outcome::Conflict(place))),
        ("higher", append(peer::append_response::Outcome::Higher(higher))),
        ("meet", peer::BootstrapResponse { known: vec![founder], is_founded: true }.encode_to_vec()),
        ("join", join.encode_to_vec()),
        ("confirm", peer::ConfirmCallResponse { is_own: true }.encode_to_vec()),
        ("change", peer::CheckChangeResponse { objection: 2 }.encode_to_vec()),
        ("vote", vote.encode_to_vec()),
        ("pre-vote", peer::PreVoteResponse { is_granted: true }.encode_to_vec()),
        ("beat", peer::HeartbeatResponse { round: 5, number: 6, is_following: true }.encode_to_vec()),
        ("propose", peer::ProposeResponse { sequence: 5, is_surely_not_appended: true }.encode_to_vec()),
        ("read-index", peer::ReadIndexResponse { barrier: last }.encode_to_vec()),
        ("offer", peer::OfferSnapshotResponse { ballot, bytes: 5, is_needless: true }.encode_to_vec()),
        ("hash", peer::HashResponse { hash: 5, compact_revision: 6 }.encode_to_vec()),
        ("ask", peer::LeaderQueryResponse { answer: b"answer"[..].into() }.encode_to_vec()),
    ]
}

/// Decodes an answer and encodes it again.
fn read_answer_again(kind: &str, bytes: &[u8]) -> Result<Vec<u8>> {
    Ok(match kind {
        "matched" | "conflict" | "higher" => peer::AppendResponse::decode(bytes)?.encode_to_vec(),
        "meet" => peer::BootstrapResponse::decode(bytes)?.encode_to_vec(),
        "join" => peer::JoinResponse::decode(bytes)?.encode_to_vec(),
        "confirm" => peer::ConfirmCallResponse::decode(bytes)?.encode_to_vec(),
        "change" => peer::CheckChangeResponse::decode(bytes)?.encode_to_vec(),
        "vote" => peer::VoteResponse::decode(bytes)?.encode_to_vec(),
        "pre-vote" => peer::PreVoteResponse::decode(bytes)?.encode_to_vec(),
        "beat" => peer::HeartbeatResponse::decode(bytes)?.encode_to_vec(),
        "propose" => peer::ProposeResponse::decode(bytes)?.encode_to_vec(),
        "read-index" => peer::ReadIndexResponse::decode(bytes)?.encode_to_vec(),
        "offer" => peer::OfferSnapshotResponse::decode(bytes)?.encode_to_vec(),
        "hash" => peer::HashResponse::decode(bytes)?.encode_to_vec(),
        "ask" => peer::LeaderQueryResponse::decode(bytes)?.encode_to_vec(),
        other => bail!("unknown answer {other}"),
    })
}

/// Decodes a request and encodes it again. No field may be lost.
fn read_again(kind: &str, bytes: &[u8]) -> Result<Vec<u8>> {
    Ok(match kind {
        "join" => peer::JoinRequest::decode(bytes)?.encode_to_vec(),
        "confirm" => peer::ConfirmCallRequest::decode(bytes)?.encode_to_vec(),
        "change" => peer::CheckChangeRequest::decode(bytes)?.encode_to_vec(),
        "propose" => peer::ProposeRequest::decode(bytes)?.encode_to_vec(),
        "transfer" => peer::TransferRequest::decode(bytes)?.encode_to_vec(),
        "ask" => peer::LeaderQueryRequest::decode(bytes)?.encode_to_vec(),
        other => bail!("unknown request {other}"),
    })
}

/// Writes the files for the present version.
async fn write_fixtures(to: &Path) -> Result<()> {
    fs::create_dir_all(fixtures())?;
    fs::create_dir(to).with_context(|| format!("{} exists already", to.display()))?;
    for (kind, bytes) in questions() {
        fs::write(to.join(format!("{kind}.question")), bytes)?;
    }
    for (kind, bytes) in answers() {
        fs::write(to.join(format!("{kind}.answer")), bytes)?;
    }
    let mut alone = Api::of(Member::start(MemberOptions::dqlited()).await?).await?;
    writes(&mut alone, "first", 100).await?;
    let revision = alone.put("between", "").await?;
    writes(&mut alone, "second", 100).await?;
    alone.compact(revision).await?;
    fs::write(to.join("alone.txt"), state(&alone.member).await?)?;
    alone.member.kill()?;
    pack(&alone.member.data_dir, &to.join("alone.tar.gz"))?;

    let recorder = Recorder::start(PEERS[2].parse()?, RECORDED.parse()?).await?;
    let cluster: Vec<String> = PEERS.iter().enumerate().map(|(n, at)| format!("n{n}=http://{at}")).collect();
    let folder = tempfile::tempdir()?;
    let options = |n: usize| {
        let listens = if n == 2 { RECORDED } else { PEERS[n] };
        follower(&folder.path().join(n.to_string()))
            .flag("--name", &format!("n{n}"))
            .flag("--initial-cluster", &cluster.join(","))
            .flag("--listen-peer-urls", &format!("http://{listens}"))
            .flag("--initial-advertise-peer-urls", &format!("http://{}", PEERS[n]))
    };
    let started = futures::future::try_join_all((0..3).map(|n| Member::start(options(n)))).await?;
    let [first, mut second, third]: [Member; 3] = started.try_into().ok().context("three")?;
    let mut first = Api::of(first).await?;
    // Makes sure that the recorded member does not lead: the traffic of a leader is of no use here.
    let id = |status: &dqlited_proto::etcdserverpb::StatusResponse| {
        status.header.as_ref().map_or(0, |header| header.member_id)
    };
    let own = MaintenanceClient::new(first.channel.clone()).status(StatusRequest {}).await?.into_inner();
    let mut of_third = MaintenanceClient::new(third.connect().await?);
    let status = of_third.status(StatusRequest {}).await?.into_inner();
    if status.leader == id(&status) {
        of_third.move_leader(MoveLeaderRequest { target_id: id(&own) }).await?;
    }
    writes(&mut first, "first", 100).await?;
    wait_for_state(&third, &state(&first.member).await?).await?;
    third.pause()?;
    pack(&third.data_dir, &to.join("follower.tar.gz"))?;
    third.signal(libc::SIGCONT)?;

    writes(&mut first, "second", 50).await?;
    let entries = state(&first.member).await?;
    wait_for_state(&third, &entries).await?;
    write_packed(&to.join("entries.gz"), &recorder.take())?;
    fs::write(to.join("entries.txt"), entries)?;

    // The member keeps running. If it were stopped with SIGSTOP, its sockets would buffer the entries that it
    // must miss.
    recorder.set_reachable(false);
    writes(&mut first, "third", 2000).await?;
    recorder.set_reachable(true);
    let begun = Instant::now();
    while !third.log().contains("snapshot received") {
        ensure!(begun.elapsed() < STATE_MAX, "the member got no snapshot:\n{}", third.log());
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    write_packed(&to.join("snapshot.gz"), &recorder.take())?;
    // The members know the played-back one as an older copy of a running one, and would end it.
    first.member.stop().await?;
    second.stop().await?;
    let senders = answer_as_earlier_version().await?;
    // The leader made the copy while others were writing. Its content is the leader's state at the revision
    // of the copy.
    let (_folder, member, mut player) = recorded_member(to).await?;
    for part in ["entries", "snapshot"] {
        player.play(&read_packed(&to.join(format!("{part}.gz")))?).await?;
    }
    let begun = Instant::now();
    while !member.log().contains("snapshot installed") {
        ensure!(begun.elapsed() < STATE_MAX, "the recorded snapshot was not installed:\n{}", member.log());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop(senders);
    futures::try_join!(first.member.start_again(), second.start_again())?;
    let snapshot = state_at(&first.member, tables::revision(&member.data_dir)?).await?;
    wait_for_keys(&member, &snapshot).await?;
    fs::write(to.join("snapshot.txt"), snapshot)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directories_of_all_versions_can_be_opened() -> Result<()> {
    if let Ok(name) = std::env::var("DQLITED_WRITE_FIXTURES") {
        write_fixtures(&fixtures().join(name)).await?;
    }
    for version in versions_with("alone.tar.gz")? {
        let folder = unpacked(&version.join("alone.tar.gz"))?;
        let data_dir = Some(folder.path().to_path_buf());
        let member = Member::start(MemberOptions { data_dir, ..MemberOptions::dqlited() }).await?;
        wait_for_state(&member, &fs::read_to_string(version.join("alone.txt"))?).await?;
        let mut api = Api::of(member).await?;
        api.put("of this version", "").await?;
        let mut api = api.crash_and_restart().await?;
        let get = RangeRequest { key: "of this version".into(), ..Default::default() };
        ensure!(api.kv.range(get).await?.into_inner().count == 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_without_disk_space_says_how_much_is_missing_and_changes_nothing() -> Result<()> {
    if !power::may_cut() {
        return Ok(());
    }
    let version = fixtures().join("0.1");
    let disk = Disk::new(160)?;
    let data_dir = disk.path().join("data");
    fs::create_dir(&data_dir)?;
    tar(&["-xzf", &version.join("alone.tar.gz").to_string_lossy()], &data_dir)?;
    fs::remove_file(data_dir.join("reserve"))?;
    let balloon = disk.fill()?;
    let mut member =
        Member::prepared(MemberOptions { data_dir: Some(data_dir), ..MemberOptions::dqlited() })?;
    member.spawn()?;
    let status = member.wait_for_end(STATE_MAX).await?;
    ensure!(!status.success(), "it has started on a full disk:\n{}", member.log());
    let log = member.log();
    ensure!(log.contains("checksums of the store") && log.contains("bytes must be free"), "{log}");
    fs::remove_file(balloon)?;
    member.start_again().await?;
    wait_for_state(&member, &fs::read_to_string(version.join("alone.txt"))?).await
}

/// The recorded member in the state it had then, and a player for the recording.
async fn recorded_member(version: &Path) -> Result<(tempfile::TempDir, Member, Player)> {
    let folder = unpacked(&version.join("follower.tar.gz"))?;
    let peers: SocketAddr = format!("127.0.0.1:{}", free_port()?).parse()?;
    let options = follower(folder.path()).flag("--listen-peer-urls", &format!("http://{peers}"));
    let mut member = Member::prepared(options)?;
    member.spawn()?;
    let begun = Instant::now();
    while tokio::net::TcpStream::connect(peers).await.is_err() {
        ensure!(begun.elapsed() < STATE_MAX, "the member does not listen:\n{}", member.log());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok((folder, member, Player::new(peers)))
}

/// Answers as the members that have sent the recording would, until the result is dropped: the calls in their names are
/// their own. Versions that sent no secrets did not know this question.
async fn answer_as_earlier_version() -> Result<JoinSet<()>> {
    let mut senders = JoinSet::new();
    for at in &PEERS[..2] {
        let listener = listen_when_free(at).await?;
        senders.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let confirm = |request: http::Request<Incoming>| async {
                    let message = request.into_body().collect().await.map(|body| body.to_bytes());
                    let message = message.unwrap_or_default();
                    // After the 5 bytes of the frame.
                    let asked = peer::ConfirmCallRequest::decode(message.get(5..).unwrap_or_default());
                    Ok::<_, Infallible>(match asked {
                        Ok(asked) if asked.secret != 0 => confirmation(),
                        _ => Status::unimplemented("unknown call").into_http(),
                    })
                };
                let connection = http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(stream), service_fn(confirm));
                tokio::spawn(connection);
            }
        });
    }
    Ok(senders)
}

/// The answer to ConfirmCall, in a frame of gRPC.
fn confirmation() -> http::Response<tonic::body::Body> {
    let message = peer::ConfirmCallResponse { is_own: true }.encode_to_vec();
    let frame = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
    let body = Full::new(Bytes::from(frame)).with_trailers(async { Some(Ok(trailers)) });
    let mut answer = http::Response::new(tonic::body::Body::new(body));
    let kind = http::HeaderValue::from_static("application/grpc");
    answer.headers_mut().insert(http::header::CONTENT_TYPE, kind);
    answer
}

/// Another run of this test may use the address.
async fn listen_when_free(at: &str) -> Result<TcpListener> {
    let begun = Instant::now();
    loop {
        match TcpListener::bind(at).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && begun.elapsed() < STATE_MAX => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            listener => return listener.with_context(|| format!("listen at {at}")),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_traffic_of_all_versions_is_understood() -> Result<()> {
    let _senders = answer_as_earlier_version().await?;
    for version in versions_with("follower.tar.gz")? {
        let (_folder, member, mut player) = recorded_member(&version).await?;
        for part in ["entries", "snapshot"] {
            player.play(&read_packed(&version.join(format!("{part}.gz")))?).await?;
            let expected = fs::read_to_string(version.join(format!("{part}.txt")))?;
            wait_for_keys(&member, &expected)
                .await
                .with_context(|| format!("{}, {part}", version.display()))?;
        }
    }
    Ok(())
}

#[test]
fn messages_of_all_versions_are_decoded_without_loss() -> Result<()> {
    let (mut questions_read, mut answers_read) = (0, 0);
    for version in versions_with("join.question")? {
        for file in fs::read_dir(version)? {
            let path = file?.path();
            let kind = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            let bytes = fs::read(&path)?;
            let again = match path.extension().and_then(|extension| extension.to_str()) {
                Some("question") => (questions_read += 1, read_again(&kind, &bytes)?).1,
                Some("answer") => (answers_read += 1, read_answer_again(&kind, &bytes)?).1,
                _ => continue,
            };
            ensure!(again == bytes, "{} is not decoded completely", path.display());
        }
    }
    ensure!(questions_read >= questions().len(), "only {questions_read} requests were found");
    ensure!(answers_read >= answers().len(), "only {answers_read} answers were found");
    Ok(())
}
