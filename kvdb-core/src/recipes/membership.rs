//! Group membership (contract 13.10).
//!
//! Keys: each member has the key `<group>/<id>` with its data as the value, held by a [`super::PersistentLease`]. Timing
//! and loss are those of a persistent lease. After a crash, a member leaves the group within its TTL (10 s by default) plus
//! the slack of the store. After an interruption it comes back by itself.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;
use futures_util::StreamExt;

use super::prefix_state::{PrefixState, PrefixWatch, watch_prefix};
use super::{PersistentLease, PersistentLeaseOptions, PersistentState, PersistentStates};
use crate::engine::for_recipes::directory;
use crate::types::reads_value;
use crate::{Error, Handle, IntoValue, KvPair, Kvdb, KvdbExt, Operation, Result, Revision};

/// A group of members. Each process joins it under an id, and everyone can list and watch the members.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{Membership, PersistentLeaseOptions};
///
/// let workers = Membership::new(&kv, "workers");
/// let me = workers.join(Some("7".into()), "10.0.0.7:80", PersistentLeaseOptions::default()).await?;
/// for member in workers.members().await? {
///     println!("{} is at {:?}", member.id, member.text());
/// }
/// me.leave().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Membership {
    kv: Handle,
    group: String,
}

/// A member of a group, as everyone sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberRecord {
    /// Its id in the group.
    pub id: String,
    /// Its data, such as an address.
    pub data: Bytes,
    /// The revision since which it has been a member without a break.
    pub since: Revision,
}

reads_value!(MemberRecord, data, id);

impl Membership {
    /// Returns the group with the members below the directory `group`. Sends nothing.
    #[must_use]
    pub fn new(kv: &Handle, group: &str) -> Self {
        Self { kv: kv.clone(), group: kv.info().stored_name(group).into_owned() }
    }

    /// Joins the group with this id, or with a random one. Returns when everyone can see the member.
    ///
    /// Two living members with the same id overwrite each other, unless `options` have [`super::OnConflict::Claim`], which
    /// refuses the second one. A member that starts again after a crash replaces what it left behind.
    ///
    /// # Errors
    /// `InvalidArgument` for an id that is empty or contains a slash; those of [`PersistentLease::new`] and
    /// [`PersistentLease::ready`]. It waits as long as the store is unreachable; add a timeout if you need one.
    ///
    /// # Cancel safety
    /// If the future is dropped, the member leaves the group.
    pub async fn join(
        &self,
        id: Option<String>,
        data: impl IntoValue + Send,
        options: PersistentLeaseOptions,
    ) -> Result<Member> {
        let data = data.into_value();
        let id = id.unwrap_or_else(|| self.kv.engine().random().unique_id());
        if id.is_empty() || id.contains('/') || self.group.is_empty() {
            let error = Error::invalid("a group needs a name, and the id of a member must not be empty or contain `/`");
            return Err(error.with_operation(Operation::Put).with_key(id));
        }
        let lease = PersistentLease::new(&self.kv, &format!("{}{id}", directory(&self.group)), data, options).await?;
        lease.ready().await?;
        Ok(Member { id, lease })
    }

    /// Returns the current members, sorted by id.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn members(&self) -> Result<Vec<MemberRecord>> {
        let len = directory(&self.group).len();
        let pairs = self.kv.list(&self.group).await?;
        Ok(pairs.iter().filter_map(|pair| record(pair, len)).collect())
    }

    /// Watches the members. The first item is the current set, even if it is empty; after every change the new set
    /// follows. A slow reader gets only the newest set.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # use kvdb::recipes::Membership;
    /// let mut watch = Membership::new(&kv, "workers").watch()?;
    /// assert!(watch.next().await.transpose()?.unwrap().is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`watch_prefix`].
    pub fn watch(&self) -> Result<MembershipWatch> {
        let len = directory(&self.group).len();
        let decode = move |pair: &KvPair| Ok::<_, Infallible>((pair.key.clone(), record(pair, len)));
        watch_prefix(&self.kv, &self.group, decode).map(MembershipWatch)
    }
}

/// Returns the member with this key. Keys further down are not members, nor is the folder key that Consul's UI creates.
fn record(pair: &KvPair, directory: usize) -> Option<MemberRecord> {
    let id = pair.key.get(directory..)?;
    let member = || MemberRecord { id: id.to_owned(), data: pair.value.clone(), since: pair.created_index };
    (!id.is_empty() && !id.contains('/')).then(member)
}

/// Our membership in a group. It ends when this is dropped.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{Membership, PersistentLeaseOptions, PersistentState};
///
/// let me = Membership::new(&kv, "workers").join(None, "starting", PersistentLeaseOptions::default()).await?;
/// me.set_data("10.0.0.7:80")?;
/// me.ready().await?; // now others see the address
/// assert_eq!(me.state(), PersistentState::Present);
///
/// let serve = async { println!("serving") };
/// tokio::select! {
///     () = serve => {}
///     state = me.lost() => println!("others may not see this worker: {state:?}"),
/// }
/// me.leave().await?;
/// assert_eq!(me.lost().await, PersistentState::Closed);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "the member leaves the group when this is dropped"]
pub struct Member {
    id: String,
    lease: PersistentLease,
}

impl Member {
    /// Returns its id in the group.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Sets its data. Never blocks; the latest data wins.
    ///
    /// # Errors
    /// As [`PersistentLease::set_value`].
    pub fn set_data(&self, data: impl IntoValue) -> Result<()> {
        self.lease.set_value(data)
    }

    /// Waits until others see the latest data.
    ///
    /// # Errors
    /// As [`PersistentLease::ready`].
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing changes.
    pub async fn ready(&self) -> Result<KvPair> {
        self.lease.ready().await
    }

    /// Returns its state, as far as this process knows.
    #[must_use]
    pub fn state(&self) -> PersistentState {
        self.lease.state()
    }

    /// Returns its states over time, starting with the current one.
    #[must_use]
    pub fn states(&self) -> PersistentStates {
        self.lease.states()
    }

    /// Waits until others may no longer see this member, and returns the new state. Returns immediately if that is the case
    /// already.
    ///
    /// # Cancel safety
    /// A loss that is repaired between two calls is not reported. In a `select!` loop, pin the future outside the loop.
    pub async fn lost(&self) -> PersistentState {
        self.lease.changed(PersistentState::Present).await
    }

    /// Leaves the group. After this has returned, nobody sees the member. It is Ok to leave twice.
    ///
    /// # Errors
    /// As [`PersistentLease::close`].
    ///
    /// # Cancel safety
    /// As [`PersistentLease::close`].
    pub async fn leave(&self) -> Result<()> {
        self.lease.close().await
    }
}

/// The members of a group over time.
#[must_use = "the watch ends when it is dropped"]
#[derive(Debug)]
pub struct MembershipWatch(PrefixWatch<String, Option<MemberRecord>>);

impl MembershipWatch {
    /// Waits for a new set of members and returns it, sorted by id. Returns `None` after the error that ended the watch.
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing is lost.
    pub async fn next(&mut self) -> Option<Result<Vec<MemberRecord>>> {
        self.0.next().await.map(|state| state.map(members))
    }
}

impl Stream for MembershipWatch {
    type Item = Result<Vec<MemberRecord>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context).map(|state| state.map(|state| state.map(members)))
    }
}

fn members(state: PrefixState<String, Option<MemberRecord>>) -> Vec<MemberRecord> {
    state.tree.values().flatten().cloned().collect()
}
