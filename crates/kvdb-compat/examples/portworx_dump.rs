//! Prints a store as `Serialize` of portworx/kvdb does, or the keys that its `Enumerate` returns for a prefix.

use std::io::Write as _;

use kvdb::portworx::{Kvdb, Options, Portworx};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let uri = arguments.next().filter(|uri| !uri.starts_with('-')).ok_or("usage: portworx_dump URI [PREFIX]")?;
    let kv = kvdb::connect_with(&uri, Options::new().set("compat", "portworx")).await?;
    let mut out = std::io::stdout();
    match arguments.next() {
        Some(prefix) => {
            for pair in kv.enumerate(&prefix).await? {
                writeln!(out, "{}", pair.key)?;
            }
        }
        None => out.write_all(&kv.serialize().await?)?,
    }
    out.flush()?;
    Ok(kv.close().await?)
}
