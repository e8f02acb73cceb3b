use kvdb::prelude::*;
use kvdb::recipes::Queue;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let uri = std::env::args().nth(1);
    let kv = kvdb::connect(uri.as_deref().unwrap_or("redb:kvdb.redb?domain=examples")).await?;
    let emails = Queue::new(&kv, "emails");
    for user in ["ann", "bob"] {
        emails.put(user).await?;
    }

    // A service runs this loop for ever, in any number of processes. The job of a worker that dies comes again.
    while !emails.is_empty().await? {
        let job = emails.next().await?;
        let user = job.text().unwrap_or_default();
        println!("welcome, {user}");
        let sent = txn::put(format!("sent/{user}"), "yes");
        job.finish_with([sent]).await?; // writes the result and removes the job in one step
    }
    println!("{} sent", kv.count("sent").await?);
    kv.close().await
}
