use kvdb::portworx::*;

#[tokio::main]
async fn main() -> Result<()> {
    let options = [("compat", "portworx"), (RetryCountKey, "3")].into_iter().collect();
    let kv = new("kv-mem", "pwx", &[], options, Some(std::sync::Arc::new(LogFatalErrorCB))).await?;
    kv.put("vol-1", "sda", 0).await?;
    kv.put("vol-2", "sdb", 0).await?;
    assert_eq!(kv.enumerate("vol-").await?.len(), 2);
    kv.close().await
}
