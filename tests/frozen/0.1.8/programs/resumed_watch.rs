use kvdb::OnGap;
use kvdb::prelude::*;

async fn follow_orders(kv: &Handle, handle: impl AsyncFn(Event) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let watch = kv.watch_tree("orders").progress().on_gap(OnGap::Resync);
    let mut watch = match kv.get_value::<Revision>("positions/orders").await? {
        Some(position) => watch.after(position).await?,
        None => watch.current().await?,
    };
    let mut has_unsaved_changes = false;
    while let Some(event) = watch.next().await.transpose()? {
        match event {
            Event::Progress(revision) | Event::Synced(revision) | Event::Resynced { revision, .. } => {
                if has_unsaved_changes {
                    kv.put_value("positions/orders", &revision).await?;
                    has_unsaved_changes = false;
                }
            }
            change => {
                handle(change).await?;
                has_unsaved_changes = true;
            }
        }
    }
    Ok(())
}

/// Follows the orders for a minute, and returns the number of changes that it has handled.
async fn run_app(kv: &Handle) -> anyhow::Result<u32> {
    let handled = std::cell::Cell::new(0);
    let print = async |event: Event| {
        match event {
            Event::Delete(order) => println!("handled the deletion of {}", order.key),
            change => println!("handled {}", change.pair().unwrap().key),
        }
        handled.set(handled.get() + 1);
        Ok(())
    };
    tokio::select! {
        ended = follow_orders(kv, print) => ended?,
        () = tokio::time::sleep(std::time::Duration::from_secs(60)) => {}
    }
    Ok(handled.get())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    kv.put("orders/1", "a").await?;
    assert_eq!(run_app(&kv).await?, 1);
    assert!(kv.get_value::<Revision>("positions/orders").await?.is_some());

    kv.put("orders/2", "b").await?;
    kv.delete("orders/1").await?;
    assert_eq!(run_app(&kv).await?, 2);
    Ok(())
}
