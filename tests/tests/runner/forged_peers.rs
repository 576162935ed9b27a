//! Somebody who is no member calls the peer port in the name of one. Nothing that he says has an effect.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use dqlited_proto::etcdserverpb::cluster_client::ClusterClient;
use dqlited_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use dqlited_proto::etcdserverpb::{MemberAddRequest, StatusRequest};
use dqlited_proto::peer::peer_client::PeerClient;
use dqlited_proto::peer::{JoinRequest, LeaderId, Passport, VoteRequest};
use dqlited_tests::api::Api;
use dqlited_tests::cluster::{Member, MemberOptions, free_port, start_members};
use futures::future::try_join_all;
use hyper_util::rt::TokioIo;
use prost::Message;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// The random number of a member's data directory: the first field of its file `identity`.
fn incarnation(member: &Member) -> Result<String> {
    let identity = fs::read(member.data_dir.join("identity"))?;
    let length = *identity.get(2).context("an identity")? as usize;
    Ok(String::from_utf8(identity.get(3..3 + length).context("an incarnation")?.to_vec())?)
}

async fn ids(member: &Member) -> Result<(u64, u64)> {
    let status = MaintenanceClient::new(member.connect().await?).status(StatusRequest {}).await?.into_inner();
    let header = status.header.context("a header")?;
    Ok((header.cluster_id, header.member_id))
}

/// Somebody who is no member, and calls one in the name of another. He knows all that their passports say.
struct ForgedPeer {
    client: PeerClient<Channel>,
    passport: Passport,
}

impl ForgedPeer {
    async fn new(channel: Channel, called: &Member, named: &Member) -> Result<ForgedPeer> {
        let ((cluster_id, to), (_, from)) = (ids(called).await?, ids(named).await?);
        let passport = Passport {
            protocol: 2,
            cluster_id,
            from,
            from_incarnation: incarnation(named)?,
            // As if the named member had just been started again.
            from_boot: 2,
            to,
            to_incarnation: incarnation(called)?,
            ..Default::default()
        };
        Ok(ForgedPeer { client: PeerClient::new(channel), passport })
    }

    /// Asks for a vote in a far term. The passport has these changes.
    async fn vote(&mut self, change: impl FnOnce(&mut Passport)) -> Result<Status> {
        let mut passport = self.passport.clone();
        change(&mut passport);
        let candidate = Some(LeaderId { term: 1 << 40, node: passport.from });
        let mut request = Request::new(VoteRequest { candidate, last: None, is_transfer: true });
        let passport = MetadataValue::from_bytes(&passport.encode_to_vec());
        request.metadata_mut().insert_bin("passport-bin", passport);
        self.client.vote(request).await.err().context("the forged call was answered")
    }
}

async fn all_accept_writes(members: Vec<Member>) -> Result<()> {
    // All of them must keep running, because a write needs two.
    for api in &mut try_join_all(members.into_iter().map(Api::of)).await? {
        api.put("k", "v").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_tls_no_single_call_ends_a_member_or_makes_a_later_start_fail() -> Result<()> {
    let mut members = start_members(3, &[]).await?;
    for (called, named) in [(0, 1), (1, 2), (2, 0)] {
        let channel = Endpoint::from_shared(members[called].peer_url())?.connect().await?;
        let mut forged = ForgedPeer::new(channel, &members[called], &members[named]).await?;
        let refusal = forged.vote(|_| {}).await?;
        ensure!(refusal.message().contains("has not made this call"), "{refusal}");
        ensure!(members[called].log().contains("has not made this call"), "the refusal was not logged");
        forged.vote(|passport| passport.to_is_rolled_back = true).await?;
        forged.vote(|passport| passport.to_boot = 1000).await?;
        forged.vote(|passport| passport.to_incarnation = "another".to_string()).await?;
    }
    for member in &mut members {
        member.stop().await?;
        member.start_again().await?;
    }
    all_accept_writes(members).await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_tls_nobody_takes_the_place_of_a_member_that_was_added() -> Result<()> {
    let member = Member::start(MemberOptions::dqlited()).await?;
    let peer_url = format!("http://127.0.0.1:{}", free_port()?);
    let add = MemberAddRequest { peer_ur_ls: vec![peer_url.clone()], is_learner: false };
    ClusterClient::new(member.connect().await?).member_add(add).await?;
    let join = JoinRequest {
        protocol: 2,
        peer_urls: vec![peer_url.clone()],
        incarnation: "of a stranger".to_string(),
        name: "stranger".to_string(),
        secret: 7,
        ..JoinRequest::default()
    };
    let channel = Endpoint::from_shared(member.peer_url())?.connect().await?;
    let refusal = PeerClient::new(channel).join(join).await.err().context("the stranger has joined")?;
    ensure!(refusal.message().contains("no confirmation from"), "{refusal}");
    let options = MemberOptions::dqlited()
        .flag("--name", "added")
        .flag("--initial-cluster", &format!("default={},added={peer_url}", member.peer_url()))
        .flag("--initial-cluster-state", "existing")
        .flag("--listen-peer-urls", &peer_url)
        .flag("--initial-advertise-peer-urls", &peer_url);
    let added = Member::start(options).await?;
    all_accept_writes(vec![member, added]).await
}

type Ca = CertifiedIssuer<'static, KeyPair>;

fn certificate_authority() -> Result<Ca> {
    let mut params = CertificateParams::new([])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?)
}

fn issue(
    ca: &Ca,
    hosts: &[&str],
    usages: &[ExtendedKeyUsagePurpose],
) -> Result<(rcgen::Certificate, KeyPair)> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(hosts.iter().map(|host| host.to_string()).collect::<Vec<_>>())?;
    params.extended_key_usages = usages.to_vec();
    Ok((params.signed_by(&key, ca)?, key))
}

/// Three members that share one certificate for 127.0.0.1.
async fn start(ca: &Ca, folder: &Path) -> Result<Vec<Member>> {
    let (certificate, key) = issue(ca, &["127.0.0.1"], &[])?;
    let file = |name: &str, text: String| -> Result<String> {
        fs::write(folder.join(name), text)?;
        Ok(folder.join(name).display().to_string())
    };
    let files = [file("ca", ca.pem())?, file("cert", certificate.pem())?, file("key", key.serialize_pem())?];
    let ports = [free_port()?, free_port()?, free_port()?];
    let url = |n: usize| format!("https://127.0.0.1:{}", ports[n]);
    let cluster = (0..3).map(|n| format!("n{n}={}", url(n))).collect::<Vec<_>>().join(",");
    try_join_all((0..3).map(|n| {
        let options = MemberOptions::dqlited()
            .flag("--name", &format!("n{n}"))
            .flag("--initial-cluster", &cluster)
            .flag("--listen-peer-urls", &url(n))
            .flag("--initial-advertise-peer-urls", &url(n))
            .flag("--peer-trusted-ca-file", &files[0])
            .flag("--peer-cert-file", &files[1])
            .flag("--peer-key-file", &files[2]);
        Member::start(options)
    }))
    .await
}

/// Connects to a member with this certificate.
async fn connect(ca: &Ca, identity: (rcgen::Certificate, KeyPair), called: &Member) -> Result<Channel> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.der().clone())?;
    let key = PrivateKeyDer::try_from(identity.1.serialize_der()).map_err(anyhow::Error::msg)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![identity.0.der().clone()], key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    let address = called.peer_url().trim_start_matches("https://").to_string();
    let connector = TlsConnector::from(Arc::new(config));
    let connect = tower::service_fn(move |_| {
        let (connector, address) = (connector.clone(), address.clone());
        async move {
            let stream = TcpStream::connect(address).await?;
            let name = ServerName::try_from("127.0.0.1").map_err(std::io::Error::other)?;
            std::io::Result::Ok(TokioIo::new(connector.connect(name, stream).await?))
        }
    });
    Ok(Endpoint::from_static("http://peer").connect_with_connector(connect).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn with_tls_only_the_certificate_of_a_member_opens_the_peer_port() -> Result<()> {
    let (ca, folder) = (certificate_authority()?, tempfile::tempdir()?);
    let members = start(&ca, folder.path()).await?;
    for (hosts, usages, expected) in [
        (
            &["127.0.0.1"][..],
            &[ExtendedKeyUsagePurpose::ClientAuth][..],
            "the certificate is for clients only",
        ),
        (
            &["kube-apiserver", "10.96.0.1"],
            &[],
            "the certificate names kube-apiserver or 10.96.0.1, but must name 127.0.0.1",
        ),
    ] {
        let channel = connect(&ca, issue(&ca, hosts, usages)?, &members[0]).await?;
        let refusal = ForgedPeer::new(channel, &members[0], &members[1]).await?.vote(|_| {}).await?;
        ensure!(
            refusal.code() == Code::PermissionDenied && refusal.message().contains(expected),
            "{refusal}"
        );
    }
    all_accept_writes(members).await
}
