//! A TCP relay whose connections a test can break. `kvdb_servers::Proxy` would not build for Windows.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::{JoinHandle, JoinSet};

pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    connections: Arc<Mutex<JoinSet<io::Result<()>>>>,
    accepting: JoinHandle<()>,
}

impl Relay {
    pub(crate) async fn start(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let connections = Arc::new(Mutex::new(JoinSet::new()));
        let accepted = Arc::clone(&connections);
        let accepting = tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                accepted.lock().await.spawn(async move {
                    let mut server = TcpStream::connect(server).await?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
                });
            }
        });
        Ok(Self { address, connections, accepting })
    }

    /// Closes all connections, and returns how many there were. Clients can connect again immediately.
    pub(crate) async fn cut(&self) -> usize {
        let mut connections = self.connections.lock().await;
        let count = connections.len();
        connections.shutdown().await;
        count
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}
