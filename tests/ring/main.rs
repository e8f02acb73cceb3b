//! Makes one TLS connection from a program whose only crypto provider is ring. `./test builds` builds and runs it.

use kvdb::prelude::*;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let uri = std::env::args().nth(1).expect("pass the URI of a server with TLS");
    let kv = kvdb::connect(&uri).await?;
    kv.put("provider", "ring").await?;
    assert_eq!(kv.get("provider").await?.expect("the key exists").value, "ring");
    kv.close().await
}
