//! Adapts rustls to tokio-postgres.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use kvdb_net::Connection;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ProtocolVersion};
use sha2::{Digest, Sha256, Sha384, Sha512};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_rustls::TlsConnector;

use crate::error::TOO_OLD;

/// How to secure one connection.
pub(crate) struct Tls {
    pub(crate) config: Arc<ClientConfig>,
    pub(crate) name: ServerName<'static>,
    pub(crate) needs_1_3: bool,
    /// Set when the handshake begins, which means that the server has agreed to TLS.
    pub(crate) began: Arc<AtomicBool>,
}

/// `None` returns the stream unchanged.
impl TlsConnect<Transport> for Option<Tls> {
    type Stream = Transport;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Transport>> + Send>>;

    fn connect(self, stream: Transport) -> Self::Future {
        let Some(tls) = self else { return Box::pin(async { Ok(stream) }) };
        tls.began.store(true, Relaxed);
        Box::pin(async move {
            let stream = TlsConnector::from(tls.config).connect(tls.name, stream).await?;
            if tls.needs_1_3 && stream.get_ref().1.protocol_version() == Some(ProtocolVersion::TLSv1_2) {
                return Err(io::Error::other(TOO_OLD));
            }
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let binding = certificate.and_then(|certificate| binding(certificate));
            Ok(Transport { io: Box::new(stream), binding })
        })
    }
}

/// A connection with or without TLS. The compiler does not accept the boxed type itself here.
pub(crate) struct Transport {
    pub(crate) io: Connection,
    /// With TLS, the [`binding`] of the server's certificate.
    pub(crate) binding: Option<Vec<u8>>,
}

impl AsyncRead for Transport {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Transport {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

impl TlsStream for Transport {
    fn channel_binding(&self) -> ChannelBinding {
        self.binding.clone().map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

/// Returns the certificate's hash for channel binding (RFC 5929). It uses the hash function of the certificate's signature,
/// or SHA-256 if that function is weaker.
fn binding(certificate: &[u8]) -> Option<Vec<u8>> {
    Some(match signature(certificate)? {
        // ECDSA and RSA with SHA-384, then with SHA-512.
        [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 3] | [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 12] => {
            Sha384::digest(certificate).to_vec()
        }
        [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 4] | [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 13] => {
            Sha512::digest(certificate).to_vec()
        }
        // Ed25519 and Ed448 have no such hash; RSA-PSS names it elsewhere.
        [0x2b, 0x65, ..] | [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10] => return None,
        _ => Sha256::digest(certificate).to_vec(),
    })
}

/// The object identifier of a certificate's signature algorithm.
fn signature(certificate: &[u8]) -> Option<&[u8]> {
    // Certificate ::= SEQUENCE { tbsCertificate SEQUENCE, signatureAlgorithm SEQUENCE { algorithm OID, .. }, .. }
    let (certificate, _) = element(0x30, certificate)?;
    let (_, rest) = element(0x30, certificate)?;
    let (algorithm, _) = element(0x30, rest)?;
    element(0x06, algorithm).map(|(identifier, _)| identifier)
}

/// Returns the content of the first DER element, which must have this tag, and what follows the element.
fn element(tag: u8, der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&found, rest) = der.split_first()?;
    let (&first, mut rest) = rest.split_first()?;
    let mut length = usize::from(first);
    if first >= 0x80 {
        let (bytes, after) = rest.split_at_checked(usize::from(first & 0x7f))?;
        length =
            bytes.iter().try_fold(0_usize, |length, byte| length.checked_mul(256)?.checked_add(usize::from(*byte)))?;
        rest = after;
    }
    (found == tag).then(|| rest.split_at_checked(length)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_of_a_certificate_is_found() {
        let long = [&[0x30, 0x82, 0, 3][..], &[1, 2, 3]].concat();
        let algorithm = [0x30, 4, 0x06, 2, 0x2b, 0x65];
        let content = [&long[..], &algorithm].concat();
        let certificate = [&[0x30, u8::try_from(content.len()).unwrap()][..], &content].concat();
        assert_eq!(signature(&certificate), Some(&[0x2b, 0x65][..]));
        for end in 0..certificate.len() {
            assert_eq!(signature(&certificate[..end]), None, "{end}");
        }
    }
}
