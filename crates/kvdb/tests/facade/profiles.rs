//! Checks that the simulator's profiles have the same capabilities and limits as the real backends.

use kvdb::prelude::*;
use kvdb::sim::{Profile, Sim};

#[tokio::test]
async fn each_linked_store_has_a_profile_with_its_capabilities_and_limits() -> kvdb::Result<()> {
    for real in kvdb::backends().into_iter().filter(|store| store.package.starts_with("kvdb-")) {
        let profile = Profile::ALL.iter().find(|profile| profile.name() == real.name);
        let sim = Sim::like(*profile.ok_or_else(|| Error::invalid(format!("{} has no profile", real.name)))?);
        let kv = sim.client("a")?;
        assert_eq!(kv.capabilities(), real.capabilities, "{}", real.name);
        // Before it has asked a server, a backend reports the defaults of that server as a guess.
        assert_eq!(kv.limits(), kvdb::Limits { ttl_known: true, ..(real.limits)() }, "{}", real.name);
    }
    Ok(())
}
