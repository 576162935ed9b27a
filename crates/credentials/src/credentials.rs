//! The replicated credentials of a cluster, and all changes to them.

use crate::authority::{Authority, Certificates, DAY, LIFETIME, Subject};
use crate::key::{CertificateError, Fingerprint, random_bytes};
use crate::token::Token;
use crate::token_record::{TokenRecord, TokenRefusal, TokenUse};

/// How long expired tokens and client certificates stay listed, so that messages can say what has happened.
const KEPT_FOR: u64 = 31 * DAY;

/// The CA, the join tokens and the issued client certificates. It has no `Debug` output, because of the CA's key.
#[derive(Clone, PartialEq, ::prost::Message)]
#[prost(skip_debug)]
pub struct Credentials {
    /// The generations of the CA. The last one signs.
    #[prost(message, repeated, tag = "1")]
    authorities: Vec<Authority>,
    /// The join tokens, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub tokens: Vec<TokenRecord>,
    /// The client certificates, for warnings before they expire.
    #[prost(message, repeated, tag = "3")]
    pub clients: Vec<IssuedClient>,
}

/// A client certificate, and where its files were written.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct IssuedClient {
    /// The name of the client.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The name of the member on whose machine the files were written.
    #[prost(string, tag = "2")]
    pub member: String,
    /// Their folder.
    #[prost(string, tag = "3")]
    pub folder: String,
    /// When it expires, or has stopped being trusted.
    #[prost(uint64, tag = "4")]
    pub expires: u64,
}

/// What a renewal of the CA does with the earlier generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldAuthorities {
    /// They are trusted until they expire.
    Trust,
    /// Nothing that they have signed counts any more.
    Distrust,
}

impl Credentials {
    fn authority(&self) -> Result<&Authority, CertificateError> {
        self.authorities.last().ok_or(CertificateError::NoAuthority)
    }

    /// When the CA that signs expires. `None` if there is none.
    pub fn authority_expires(&self) -> Option<u64> {
        self.authorities.last().map(|authority| authority.expires)
    }

    /// Whether the CA is missing or due for renewal. That is two years before its end, so that each client gets the
    /// successor with its yearly certificate.
    pub fn needs_authority(&self, now: u64) -> bool {
        self.authority_expires().is_none_or(|expires| expires < now + 2 * LIFETIME)
    }

    /// Makes the first or the next generation of the CA.
    ///
    /// # Errors
    /// If the key of the present one is malformed.
    pub fn renew_authority(&mut self, old: OldAuthorities, now: u64) -> Result<(), CertificateError> {
        let next = Authority::new(now)?;
        if old == OldAuthorities::Distrust {
            self.authorities.clear();
            self.tokens.iter_mut().for_each(|token| token.is_revoked = true);
            self.clients.iter_mut().for_each(|client| client.expires = client.expires.min(now));
        }
        if let Some(present) = self.authorities.last_mut() {
            present.hand_over(&next)?;
        }
        self.authorities.push(next);
        Ok(())
    }

    fn valid_authorities(&self, now: u64) -> impl Iterator<Item = &Authority> {
        self.authorities
            .iter()
            .rev()
            .filter(move |authority| authority.expires > now || authority.successor.is_none())
    }

    /// The certificates of the generations that are trusted now, newest first.
    pub fn trusted(&self, now: u64) -> Vec<Vec<u8>> {
        self.valid_authorities(now).map(|authority| authority.certificate.clone()).collect()
    }

    /// Signs a key.
    ///
    /// # Errors
    /// If there is no CA, or the key or a host name is malformed.
    pub fn issue(
        &self,
        subject: Subject<'_>,
        public_key: &[u8],
        now: u64,
    ) -> Result<Certificates, CertificateError> {
        let mut chain = vec![self.authority()?.sign(subject, public_key, now)?];
        chain.extend(self.valid_authorities(now).filter_map(|authority| authority.successor.clone()));
        Ok(Certificates { chain, trusted: self.trusted(now) })
    }

    /// Records a client certificate, in place of the one whose files it replaces.
    pub fn record_client(&mut self, issued: IssuedClient, now: u64) {
        let is_replaced =
            |known: &IssuedClient| IssuedClient { expires: issued.expires, ..known.clone() } == issued;
        self.clients.retain(|known| !is_replaced(known) && known.expires + KEPT_FOR > now);
        self.clients.push(issued);
    }

    /// The client certificates that expire within 30 days, or have lately.
    pub fn expiring_clients(&self, now: u64) -> impl Iterator<Item = &IssuedClient> {
        self.clients
            .iter()
            .filter(move |client| client.expires <= now + 30 * DAY && client.expires + KEPT_FOR > now)
    }

    /// Adds a token with the limits in `record`, and returns it with its id. Its secret is not kept.
    ///
    /// # Errors
    /// If there is no CA to pin.
    pub fn add_token(
        &mut self,
        address: String,
        mut record: TokenRecord,
        now: u64,
    ) -> Result<(Token, String), CertificateError> {
        let pin = Fingerprint::of(self.authority()?.key()?.public_key());
        let token = Token { address, pin, secret: random_bytes() };
        record.hash = Fingerprint::of(&token.secret).0.to_vec();
        let id = record.id();
        self.tokens.retain(|known| known.expires + KEPT_FOR > now);
        self.tokens.push(record);
        Ok((token, id))
    }

    /// Binds a use of a token to a machine's key, unless one is bound to it already.
    ///
    /// # Errors
    /// [`TokenRefusal`].
    pub fn bind_token(
        &mut self,
        secret: &[u8],
        public_key: &[u8],
        now: u64,
    ) -> Result<&TokenRecord, TokenRefusal> {
        let hash = Fingerprint::of(secret).0;
        let token = self.tokens.iter_mut().find(|token| token.hash == hash).ok_or(TokenRefusal::Unknown)?;
        token.check(public_key, now)?;
        if token.use_of(public_key).is_none() {
            token.uses.push(TokenUse { public_key: public_key.to_vec(), ..TokenUse::default() });
        }
        Ok(token)
    }

    /// The uses of all tokens that are bound to this key.
    pub fn uses_of(&mut self, public_key: &[u8]) -> impl Iterator<Item = &mut TokenUse> {
        self.tokens
            .iter_mut()
            .flat_map(|token| &mut token.uses)
            .filter(move |bound| bound.public_key == public_key)
    }

    /// When the machine with this key must have started its member. `None` if its token was revoked.
    pub fn start_deadline(&self, public_key: &[u8]) -> Option<u64> {
        let valid = self.tokens.iter().filter(|token| !token.is_revoked);
        valid.filter_map(|token| token.use_of(public_key)).map(|bound| bound.starts_by).max()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use prost::Message;

    use super::*;

    fn with_token(uses_max: u32, expires: u64) -> (Credentials, Token) {
        let mut credentials = Credentials::default();
        credentials.renew_authority(OldAuthorities::Trust, 0).unwrap();
        let record = TokenRecord { uses_max, expires, ..TokenRecord::default() };
        let (token, _) = credentials.add_token("a:1".into(), record, 0).unwrap();
        (credentials, token)
    }

    proptest! {
        #[test]
        fn a_token_admits_its_first_machines_again_and_again_until_it_ends(
            uses_max in 1..4u32,
            expires in 0..24u64,
            revoked in 0..24u64,
            attempts in prop::collection::vec(0..5u8, 16),
        ) {
            let (mut credentials, token) = with_token(uses_max, expires);
            let mut bound = BTreeSet::new();
            for (machine, now) in attempts.into_iter().zip(0..) {
                credentials.tokens[0].is_revoked = now >= revoked;
                let has_use = bound.contains(&machine) || bound.len() < uses_max as usize;
                let expected = has_use && now < expires.min(revoked);
                prop_assert_eq!(credentials.bind_token(&token.secret, &[machine], now).is_ok(), expected);
                bound.extend(expected.then_some(machine));
            }
        }
    }

    #[test]
    fn neither_the_secret_is_stored_nor_anything_that_works_in_its_place() {
        let (mut credentials, token) = with_token(1, 10);
        for stored in credentials.encode_to_vec().windows(token.secret.len()) {
            assert_eq!(credentials.bind_token(stored, b"key", 0), Err(TokenRefusal::Unknown));
        }
    }

    #[test]
    fn the_ca_is_renewed_after_eight_years_and_the_old_one_is_trusted_to_its_end() {
        let (mut credentials, _) = with_token(1, 10);
        assert!(!credentials.needs_authority(8 * LIFETIME));
        assert!(credentials.needs_authority(8 * LIFETIME + 4 * DAY));
        credentials.renew_authority(OldAuthorities::Trust, 9 * LIFETIME).unwrap();
        assert_eq!([10, 11].map(|years| credentials.trusted(years * LIFETIME).len()), [2, 1]);
    }

    #[test]
    fn a_client_is_listed_thirty_days_before_it_expires_until_it_is_renewed() {
        let mut credentials = Credentials::default();
        let client = |expires| IssuedClient { name: "a".into(), expires, ..IssuedClient::default() };
        credentials.record_client(client(100 * DAY), 0);
        assert_eq!([69, 70].map(|day| credentials.expiring_clients(day * DAY).count()), [0, 1]);
        credentials.record_client(client(400 * DAY), 70 * DAY);
        assert_eq!(credentials.expiring_clients(70 * DAY).count(), 0);
    }
}
