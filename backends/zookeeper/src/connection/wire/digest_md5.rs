//! The client's side of the SASL mechanism DIGEST-MD5, as in <https://www.rfc-editor.org/rfc/rfc2831#section-2.1>. It only
//! authenticates: ZooKeeper supports neither of the mechanism's protection layers.

use kvdb_core::Secret;
use md5::{Digest as _, Md5};

/// The service and the host name that every ZooKeeper server expects. See `SecurityUtils.createSaslServer`.
const DIGEST_URI: &str = "zookeeper/zk-sasl-md5";

/// The answer to a server's challenge.
pub(super) struct Response {
    pub(super) token: Vec<u8>,
    /// What a server that knows the password replies.
    proof: String,
}

struct Exchange<'a> {
    realm: &'a str,
    nonce: &'a str,
    client_nonce: &'a str,
    uri: &'a str,
}

impl Response {
    /// Returns `None` if `challenge` is not one of this mechanism.
    pub(super) fn to(challenge: &[u8], name: &str, password: &Secret) -> Option<Self> {
        let challenge = str::from_utf8(challenge).ok()?;
        let client_nonce = format!("{:032x}", rand::random::<u128>());
        let exchange = Exchange {
            realm: directive(challenge, "realm").unwrap_or_default(),
            nonce: directive(challenge, "nonce")?,
            client_nonce: &client_nonce,
            uri: DIGEST_URI,
        };
        Some(exchange.respond(name, password))
    }

    pub(super) fn is_confirmed_by(&self, reply: &[u8]) -> bool {
        str::from_utf8(reply).is_ok_and(|reply| directive(reply, "rspauth") == Some(&self.proof))
    }
}

impl Exchange<'_> {
    fn respond(&self, name: &str, password: &Secret) -> Response {
        let Self { realm, nonce, client_nonce, uri } = self;
        let secret = Md5::digest([name, realm, password.reveal()].map(latin_1_if_possible).join(&b':'));
        let session_key = hex(&[&secret[..], format!(":{nonce}:{client_nonce}").as_bytes()].concat());
        let digest = |method: &str| {
            let request = hex(format!("{method}:{uri}").as_bytes());
            hex(format!("{session_key}:{nonce}:00000001:{client_nonce}:auth:{request}").as_bytes())
        };
        let name = name.replace('\\', "\\\\").replace('"', "\\\"");
        let token = format!(
            "charset=utf-8,username=\"{name}\",realm=\"{realm}\",nonce=\"{nonce}\",nc=00000001,cnonce=\"{client_nonce}\",\
             digest-uri=\"{uri}\",response={},qop=auth",
            digest("AUTHENTICATE")
        );
        Response { token: token.into_bytes(), proof: digest("") }
    }
}

/// Returns the value of a directive. Those that ZooKeeper sends contain no commas or escapes.
fn directive<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    list.split(',').find_map(|part| Some(part.trim().strip_prefix(name)?.strip_prefix('=')?.trim_matches('"')))
}

/// The RFC hashes text as ISO 8859-1 if it can be written in it, and otherwise as UTF-8.
fn latin_1_if_possible(text: &str) -> Vec<u8> {
    text.chars().map(u8::try_from).collect::<Result<_, _>>().unwrap_or_else(|_| text.as_bytes().to_vec())
}

/// Returns the MD5 hash in hexadecimal.
fn hex(bytes: &[u8]) -> String {
    format!("{:032x}", u128::from_be_bytes(Md5::digest(bytes).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values are those of the first example in section 4 of RFC 2831.
    #[test]
    fn the_response_and_the_proof_are_those_of_the_rfc() {
        let exchange = Exchange {
            realm: "elwood.innosoft.com",
            nonce: "OA6MG9tEQGm2hh",
            client_nonce: "OA6MHXh6VqTrRk",
            uri: "imap/elwood.innosoft.com",
        };
        let response = exchange.respond("chris", &Secret::new("secret"));
        let token = str::from_utf8(&response.token).unwrap();
        assert_eq!(directive(token, "response"), Some("d388dad90d4bbd760a152321f2143af7"));
        assert!(response.is_confirmed_by(b"rspauth=ea40f60335c427b5527b84dbabcdfffd"));
        assert!(!response.is_confirmed_by(b"") && !response.is_confirmed_by(b"rspauth=0"));
    }
}
