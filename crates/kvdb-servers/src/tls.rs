//! TLS modes for test servers.

/// Whether clients speak TLS to a server.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Tls {
    /// Plain text.
    #[default]
    Off,
    /// The server presents a certificate.
    Server,
    /// Both the server and the client present a certificate.
    Mutual,
}
