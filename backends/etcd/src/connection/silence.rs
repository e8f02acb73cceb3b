//! Detects a connection that silently drops packets while its member still replies on new connections.
//!
//! Pings detect this too, but etcd allows only one ping every 5 s. Calls have no such limit, so a health check is sent instead.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::Request;
use tokio::time::sleep;
use tonic::body::Body;

use crate::connection::http2::{Activity, Opened, connect, own_call};
use crate::connection::router::{Connection, Member};
use crate::error::foreign;

/// How often a connection is checked.
const PERIOD: Duration = Duration::from_millis(500);

/// Builds a call that needs no permission, leader or disk access. Any reply proves the connection works, even an error.
fn health_check() -> Option<Request<Body>> {
    own_call("/grpc.health.v1.Health/Check", &[0; 5])
}

/// Resolves once a connection is considered dead. That is the case if calls are pending, a health check gets no reply,
/// the same check succeeds on a new connection, and the old connection stays silent for another `limit`. A member that
/// was only slow would have replied on both connections by then.
///
/// A handshake on the new connection would prove nothing, because a gateway completes it without the member.
pub(crate) async fn until_dead(member: Weak<Member>, suspect: Weak<Connection>, activity: Activity, limit: Duration) {
    let received = &activity.received;
    let has_calls = || suspect.upgrade().is_some_and(|suspect| Arc::strong_count(&suspect.calls) > 1);
    let check = || async {
        let sender = suspect.upgrade()?.sender.clone();
        member.upgrade()?.ask(sender, health_check()?).await
    };
    let check_anew = || async {
        let member = member.upgrade()?;
        let address = suspect.upgrade()?.address;
        let Opened { sender, driver, .. } =
            connect(vec![address], &member.endpoint, &member.options, &Activity::default()).await.ok()?;
        tokio::select! {
            response = member.ask(sender, health_check()?) => response,
            () = driver => None,
        }
    };
    let connects = || async { check_anew().await.is_some_and(|response| foreign::describe(&response, None).is_none()) };
    let silent_for = |time| async move {
        sleep(time).await;
        !received.load(Relaxed)
    };
    loop {
        received.store(false, Relaxed);
        if !(silent_for(PERIOD).await && has_calls() && silent_for(PERIOD).await && has_calls()) {
            continue;
        }
        let is_dead = async { silent_for(PERIOD).await && connects().await && silent_for(limit).await };
        tokio::select! {
            biased;
            _ = check() => {}
            is_dead = is_dead => if is_dead {
                tracing::debug!("a connection to etcd does not reply, but a new one does; it is closed");
                return;
            },
        }
    }
}
