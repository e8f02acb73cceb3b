//! Group membership (contract 13.10).
//!
//! Each member has the key `<group>/<id>`, whose value is the member's data. A [`super::PersistentLease`] keeps the key
//! alive and determines the timing and loss behaviour. A crashed member leaves the group within its TTL (10 s by
//! default) plus the store's slack. After an interruption, a member rejoins automatically.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;
use futures_util::StreamExt;
use kvdb_core::for_recipes::directory;
use kvdb_core::{Error, Handle, IntoValue, KvPair, Kvdb, KvdbExt, Operation, Result, Revision};

use super::prefix_state::{PrefixState, PrefixWatch, watch_prefix};
use super::{PersistentLease, PersistentLeaseOptions, PersistentState, PersistentStates};
use crate::decoding::reads_value;

/// Tracks which processes in a group are alive, for example for service discovery.
///
/// Each process joins the group under an id, and any process can list or watch the members.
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

/// Describes a member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberRecord {
    /// The member's id within the group.
    pub id: String,
    /// The member's data, such as its address.
    pub data: Bytes,
    /// The revision at which the member joined, or last rejoined after an interruption.
    pub since: Revision,
}

reads_value!(MemberRecord, data, id);

impl Membership {
    /// Creates a `Membership` whose members are stored in the directory `group`, without contacting the store.
    #[must_use]
    pub fn new(kv: &Handle, group: &str) -> Self {
        Self { kv: kv.clone(), group: kv.info().stored_name(group).into_owned() }
    }

    /// Joins the group and waits until other processes can see the new member.
    ///
    /// If `id` is `None`, a random id is used. By default, two live members with the same id overwrite each other. To
    /// reject the second one, set [`super::OnConflict::Claim`] in `options`. If a member restarts with the same id
    /// after a crash, it replaces its old entry, although with `Claim` it first waits for that entry to expire.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the group's name is empty, or if the id is empty or contains a slash. Also returns
    /// any error from [`PersistentLease::new`] or [`PersistentLease::ready`]. If the store is unreachable, the call
    /// waits indefinitely, so wrap it in a timeout if you need one.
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
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if listing the members fails.
    pub async fn members(&self) -> Result<Vec<MemberRecord>> {
        let len = directory(&self.group).len();
        let pairs = self.kv.list(&self.group).await?;
        Ok(pairs.iter().filter_map(|pair| record(pair, len)).collect())
    }

    /// Watches the group for changes.
    ///
    /// The watch first yields the current set of members, even if it is empty, and then the new set after each change.
    /// If you read slowly, you get only the latest set.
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
    /// Returns the same errors as [`watch_prefix`].
    pub fn watch(&self) -> Result<MembershipWatch> {
        let len = directory(&self.group).len();
        let decode = move |pair: &KvPair| Ok::<_, !>((pair.key.clone(), record(pair, len)));
        watch_prefix(&self.kv, &self.group, decode).map(MembershipWatch)
    }
}

/// Converts a pair into a member. Returns `None` for nested keys, and for keys without a lease, which no member wrote.
fn record(pair: &KvPair, directory: usize) -> Option<MemberRecord> {
    let id = pair.key.get(directory..)?;
    let member = || MemberRecord { id: id.to_owned(), data: pair.value.clone(), since: pair.created_index };
    (pair.lease.is_some() && !id.is_empty() && !id.contains('/')).then(member)
}

/// This process's membership in a group. Dropping it leaves the group.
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
    /// Returns the member's id within the group.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Updates the member's data in the background, without blocking. The most recent update wins.
    ///
    /// # Errors
    /// Returns the same errors as [`PersistentLease::set_value`].
    pub fn set_data(&self, data: impl IntoValue) -> Result<()> {
        self.lease.set_value(data)
    }

    /// Waits until other processes can see the member's latest data.
    ///
    /// # Errors
    /// Returns the same errors as [`PersistentLease::ready`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect on the membership.
    pub async fn ready(&self) -> Result<KvPair> {
        self.lease.ready().await
    }

    /// Returns the member's state, as far as this process knows.
    #[must_use]
    pub fn state(&self) -> PersistentState {
        self.lease.state()
    }

    /// Returns a stream that yields the member's current state and later changes.
    #[must_use]
    pub fn states(&self) -> PersistentStates {
        self.lease.states()
    }

    /// Waits until this member might no longer be visible to other processes, and returns its new state.
    ///
    /// If the state is not currently `Present`, this method returns immediately.
    ///
    /// # Cancel safety
    /// If the membership is lost and restored between two calls, the loss is not reported. When you use `select!` in a
    /// loop, pin the future outside the loop.
    pub async fn lost(&self) -> PersistentState {
        self.lease.changed(PersistentState::Present).await
    }

    /// Leaves the group. Once this method succeeds, the member is no longer listed. Leaving twice is not an error.
    ///
    /// # Errors
    /// Returns the same errors as [`PersistentLease::close`].
    ///
    /// # Cancel safety
    /// Once the future has been polled, the member leaves even if you drop the future.
    pub async fn leave(&self) -> Result<()> {
        self.lease.close().await
    }
}

/// A stream that yields a group's members whenever they change. Returned by [`Membership::watch`].
#[must_use = "the watch ends when it is dropped"]
#[derive(Debug)]
pub struct MembershipWatch(PrefixWatch<String, Option<MemberRecord>>);

impl MembershipWatch {
    /// Waits for the next set of members, sorted by id. An error ends the watch, and later calls return `None`.
    ///
    /// # Cancel safety
    /// You can drop the future without losing an update.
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
