use kvdb::prelude::*;
use std::sync::LazyLock;

static STORE: LazyLock<kvdb::blocking::Store> = LazyLock::new(|| kvdb::blocking::connect("mem:").expect("a valid URI"));

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv: &Handle = STORE.handle(); // for async code in any runtime
    kv.put("a", "1").await?;
    kv.close().await // a static is never dropped
}
