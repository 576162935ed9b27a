//! A join token as an operator copies it from one machine to the next: `HOST:PORT/TEXT`.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::key::Fingerprint;

/// The first byte of the text.
const VERSION: u8 = 1;
/// The last bytes of the text are a checksum, so that a typing error is not taken for another cluster's token.
const CHECKSUM_BYTES: usize = 3;

/// A join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// `HOST:PORT` of a member. Any member accepts the token.
    pub address: String,
    /// The public key of the cluster's CA. The secret is sent only to a server that this CA has signed.
    pub pin: Fingerprint,
    /// Proves to the cluster that an operator has allowed the join.
    pub secret: [u8; 16],
}

/// Why a text is no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    /// It has no address.
    #[error("this is not a join token, expected HOST:PORT/TOKEN")]
    Shape,
    /// Its checksum is wrong.
    #[error("the token is incomplete or has a typing error")]
    Damaged,
    /// It has a later format.
    #[error("the token was made by a newer version of dqlited")]
    Newer,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [&[VERSION][..], &self.secret, &self.pin.0].concat();
        bytes.extend_from_slice(&Fingerprint::of(&bytes).0[..CHECKSUM_BYTES]);
        write!(f, "{}/{}", self.address, URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Token {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Token, BadToken> {
        let (address, text) = text.trim().split_once('/').ok_or(BadToken::Shape)?;
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| BadToken::Damaged)?;
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(BadToken::Damaged)?;
        if !Fingerprint::of(body).0.starts_with(checksum) {
            return Err(BadToken::Damaged);
        }
        match body.strip_prefix(&[VERSION]).ok_or(BadToken::Newer)?.as_chunks() {
            ([secret, pin], []) => {
                Ok(Token { address: address.to_string(), pin: Fingerprint(*pin), secret: *secret })
            }
            _ => Err(BadToken::Damaged),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_back_and_every_changed_or_missing_letter_is_noticed() {
        let token = Token { address: "[::1]:2380".into(), pin: Fingerprint([7; 16]), secret: [9; 16] };
        let text = token.to_string();
        assert_eq!(text.parse(), Ok(token));
        for at in text.find('/').unwrap() + 1..text.len() {
            let mut changed = text.clone();
            changed.replace_range(at..=at, if &text[at..=at] == "A" { "B" } else { "A" });
            assert_eq!(changed.parse::<Token>(), Err(BadToken::Damaged), "{changed}");
            assert_eq!(text[..at].parse::<Token>(), Err(BadToken::Damaged));
        }
        assert_eq!("host:2380".parse::<Token>(), Err(BadToken::Shape));
    }
}
