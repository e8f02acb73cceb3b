use kvdb::prelude::*;

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> kvdb::Result<()> {
    use kvdb::sim::{Fault, Profile, Sim};
    for seed in 0..10 {
        let sim = Sim::with_seed(Profile::Consul, seed);
        let (kv, mut acknowledged) = (sim.client("a")?, 0);
        let work = async {
            loop {
                let step = kv.transact(async |tx| tx.put_value("n", &(tx.get_value("n").await?.unwrap_or(0) + 1)));
                acknowledged += u64::from(step.await.is_ok());
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            biased;
            () = sim.random_faults(Fault::USUAL, std::time::Duration::from_secs(120)) => {}
            () = work => {}
        }
        assert!(kv.get_value::<u64>("n").await? >= Some(acknowledged));
    }
    Ok(())
}
