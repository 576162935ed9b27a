//! What a member does for each command on its Unix socket.

use std::time::{Duration, Instant};

use dqlited_credentials::{
    Fingerprint, IssuedClient, LIFETIME, OldAuthorities, Subject, Token, TokenRecord, TokenRefusal, to_pem,
};
use dqlited_etcd::server::status_document;
use dqlited_store::read::MemberRecord;
use serde_json::{Value, json};

use super::registry::Registry;
use super::request::{Answer, NewToken, Request};
use super::{Admin, upkeep};
use crate::config::address::HostPort;
use crate::failure::Failure;
use crate::settings::Source;
use crate::{clock, names};

impl Admin {
    pub(super) async fn answer(&self, request: Request, timeout: Duration) -> Answer {
        let registry = || self.registry(timeout);
        match request {
            Request::Status => self.status(timeout).await,
            Request::Stop => Ok(json!({ "name": self.config.name })),
            Request::AddNode(limits) => add_node(&registry()?, self.address()?, &limits).await,
            Request::RemoveNode(name) => remove_node(&registry()?, &name).await,
            Request::ListTokens => {
                Ok(registry()?.read().await?.credentials.tokens.iter().map(describe_token).collect())
            }
            Request::RevokeToken(id) => revoke_token(&registry()?, &id).await,
            Request::SignClient { name, folder, public_key } => {
                let (member, expires) = (self.config.name.clone(), clock::now() + LIFETIME);
                self.sign_client(&registry()?, IssuedClient { name, member, folder, expires }, &public_key)
                    .await
            }
            Request::RenewAuthority { distrusts_old } => {
                let old = if distrusts_old { OldAuthorities::Distrust } else { OldAuthorities::Trust };
                self.renew_authority(&registry()?, old).await
            }
        }
    }

    /// The member's address, without which it has no CA.
    fn address(&self) -> Result<&HostPort, Failure> {
        let is_alone = self.node()?.peers().is_empty();
        self.config.address.as_ref().ok_or_else(|| match is_alone {
            true => {
                Failure::new("this member has no address at which other machines can reach it, and no CA")
                    .hint("run `dqlited stop`, then `dqlited start --address NAME_OR_IP`; its data is kept")
            }
            false => {
                Failure::new("this cluster was formed with etcd's flags, so it has no CA and no join tokens")
                    .hint("add members with `etcdctl member add`, and sign certificates with your own CA")
            }
        })
    }

    /// What the client port shows, and what only this machine's operator may see.
    async fn status(&self, timeout: Duration) -> Answer {
        let node = self.node()?;
        let mut status = status_document(node, &self.parts).await.map_err(Failure::new)?;
        let settings = self.config.settings.given();
        status["settings"] = settings
            .map(|given| json!({ "setting": given.name, "value": given.text, "from": given.origin() }))
            .collect();
        if self.own.is_some() && node.status().store_fault.is_none() {
            let registry = Registry { node, deadline: Instant::now() + timeout };
            let credentials = registry.read_at(node.local_barrier()).await?.credentials;
            status["ca_expires"] = json!(credentials.authority_expires());
            status["warnings"] = credentials.expiring_clients(clock::now()).map(expiry_warning).collect();
        }
        Ok(status)
    }

    async fn sign_client(&self, registry: &Registry<'_>, client: IssuedClient, public_key: &[u8]) -> Answer {
        self.address()?;
        let tls = self.config.tls.as_ref();
        let is_brought = |name| self.config.settings.source(name) != Some(&Source::Address);
        if tls.is_some() && is_brought("trusted-ca-file") {
            return Err(Failure::new("this member accepts only clients of the CA in --trusted-ca-file")
                .hint("sign the client's certificate with that CA"));
        }
        let signing = registry.update(|records| {
            let issued = records
                .credentials
                .issue(Subject::Client(&client.name), public_key, clock::now())
                .map_err(Failure::of)?;
            records.credentials.record_client(client.clone(), clock::now());
            Ok(json!({
                "certificate": to_pem(&issued.chain),
                "ca": to_pem(&issued.trusted),
                "expires": clock::timestamp(client.expires),
                "endpoints": self.endpoints(&records.members),
                "has_other_server_ca": is_brought("cert-file"),
            }))
        });
        signing.await
    }

    /// The client URLs of this site. kube-apiserver spreads its calls over all that it is given, however far they are.
    fn endpoints(&self, members: &[MemberRecord]) -> Vec<String> {
        let site = &self.config.cluster.site;
        let near = members
            .iter()
            .filter(|member| member.name == self.config.name || (!site.is_empty() && member.site == *site));
        near.flat_map(|member| member.client_urls.clone()).collect()
    }

    async fn renew_authority(&self, registry: &Registry<'_>, old: OldAuthorities) -> Answer {
        self.address()?;
        let renewing = registry.update(|records| {
            records.credentials.renew_authority(old, clock::now()).map_err(Failure::of)?;
            Ok(records.credentials.authority_expires())
        });
        let (expires, is_old_trusted) = (renewing.await?, old == OldAuthorities::Trust);
        tracing::info!(is_old_trusted, "CA renewed");
        upkeep::renew_certificate(self, registry, registry.node.local_barrier()).await?;
        Ok(json!({ "expires": expires.map(clock::timestamp), "is_old_trusted": is_old_trusted }))
    }
}

fn expiry_warning(IssuedClient { name, member, folder, expires }: &IssuedClient) -> String {
    let ends = if *expires > clock::now() { "expires" } else { "ended" };
    format!(
        "The certificate of client {name} {ends} on {}: on {member}, run `dqlited cert client {name} --dir {folder}`.",
        clock::date(*expires)
    )
}

async fn add_node(registry: &Registry<'_>, address: &HostPort, limits: &NewToken) -> Answer {
    let expires = clock::now() + u64::from(limits.ttl_seconds);
    let adding = registry.update(|records| {
        if !limits.is_new_site {
            names::check_new_site(&limits.site, &records.members)?;
        }
        let record = TokenRecord {
            expires,
            uses_max: limits.uses,
            site: limits.site.clone(),
            ..TokenRecord::default()
        };
        records.credentials.add_token(address.to_string(), record, clock::now()).map_err(Failure::of)
    });
    let ((token, id), expires) = (adding.await?, clock::timestamp(expires));
    tracing::info!(id, uses = limits.uses, expires, "join token made");
    Ok(json!({
        "token": token.to_string(),
        "id": id,
        "uses": limits.uses,
        "expires": expires,
        "site": limits.site,
        "is_loopback": address.ip().is_some_and(|ip| ip.is_loopback()),
    }))
}

fn describe_token(token: &TokenRecord) -> Value {
    let state = match token.check(&[], clock::now()) {
        Ok(()) => "valid",
        Err(TokenRefusal::Used) => "used",
        Err(TokenRefusal::Revoked) => "revoked",
        Err(TokenRefusal::Expired | TokenRefusal::Unknown) => "expired",
    };
    json!({
        "id": token.id(),
        "state": state,
        "used": token.uses.len(),
        "uses": token.uses_max,
        "site": token.site,
        "expires": clock::timestamp(token.expires),
    })
}

async fn revoke_token(registry: &Registry<'_>, id: &str) -> Answer {
    let hash = id.parse().ok().map(|token: Token| Fingerprint::of(&token.secret).0.to_vec());
    let revoking = registry.update(|records| {
        let mut tokens = records.credentials.tokens.iter_mut();
        let token = tokens.find(|token| token.id() == id || Some(&token.hash) == hash.as_ref());
        let token = token.ok_or_else(|| {
            Failure::new(format!("there is no token {id:?}")).hint("`dqlited token list` shows their ids")
        })?;
        token.is_revoked = true;
        Ok(describe_token(token))
    });
    revoking.await
}

async fn remove_node(registry: &Registry<'_>, name: &str) -> Answer {
    let members = registry.read().await?.members;
    let named: Vec<_> =
        members.iter().filter(|member| member.name == name || member.id.to_string() == name).collect();
    let [member] = named[..] else {
        let all: Vec<String> =
            members.iter().map(|member| format!("{} ({})", member.name, member.id)).collect();
        let count = if named.is_empty() { "no" } else { "more than one" };
        return Err(Failure::new(format!("{count} member is called {name:?}"))
            .hint(format!("give one of these names or ids: {}", all.join(", "))));
    };
    registry.remove(member).await?;
    let had_ca_key = !member.public_key.is_empty();
    Ok(json!({ "name": member.name, "member_id": member.id.to_string(), "had_ca_key": had_ca_key }))
}
