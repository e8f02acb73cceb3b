//! Ends the leases that have expired.

use kvdb_core::Result;
use kvdb_net::Call as Kind;

use crate::call::Call;
use crate::connection::link::Link;
use crate::connection::signal::Notification;
use crate::error::{error, unexpected};

/// How many leases one transaction may end. Such a transaction blocks writers for a few milliseconds.
const LEASES: i64 = 100;

/// Deletes the keys of all leases that have expired.
pub(crate) async fn expire(link: &Link) -> Result<()> {
    let failed = |source| error(Kind::Read, source);
    loop {
        let rows = link.call(Call::new("expire_leases").number(LEASES)).await.map_err(failed)?;
        let ended = rows.first().and_then(|row| row.number).ok_or_else(unexpected)?;
        // This also publishes the writes of clients that died before they could do it.
        link.call(Call::new("publish")).await.map_err(failed)?;
        if ended > 0 {
            link.notify(Notification::all().payload()).await.map_err(failed)?;
        }
        if ended < LEASES {
            return Ok(());
        }
    }
}
