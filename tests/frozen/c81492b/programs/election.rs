use kvdb::prelude::*;
use kvdb::recipes::{Condition, Election, ElectionEvent, ElectionOptions, wait_for};

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?;

    let election = Election::new(&kv, "scheduler");
    let mut campaign = election.campaign("10.0.0.7:8080", ElectionOptions::new().id("me")).await?;
    while let Some(event) = campaign.next().await.transpose()? {
        match event {
            ElectionEvent::Leader { token } => {
                println!("leading, with the token {token}");
                break;
            }
            other => println!("{other:?}"), // a candidate for now, or not the leader any more
        }
    }
    let fence = campaign.fence().expect("it leads");
    kv.put("schedule/next", "12:00").fenced_by(fence).await?; // refused once another one leads
    assert_eq!(election.leader().await?.map(|leader| leader.id), Some("me".to_owned()));

    wait_for(&kv, "schedule/next", Condition::Exists).await?;
    campaign.resign().await?;
    kv.close().await
}
