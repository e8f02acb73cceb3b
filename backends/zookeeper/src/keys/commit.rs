//! Commits a batch: reads its keys if necessary, then sends one multi (a ZooKeeper transaction). If another client changes
//! the keys in between, both steps are retried. See `plan.rs` for views, generation nodes and count checks.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;

use futures_util::future::try_join_all;
use kvdb_core::{Batch, Error, ErrorKind, Guard, LeaseId, Op, OpResult, Outcome, Result, Retry, Revision};
use kvdb_net::{Call, key_of};

use crate::connection::Client;
use crate::connection::wire::{Multi, Write};
use crate::error::{Cause, contention, explain, interrupted, lease_gone, mismatched, unanswered};
use crate::keys::anchor::Anchors;
use crate::keys::counters::with_exact_versions;
use crate::keys::inheritance::Chosen;
use crate::keys::parents::{self, Parents, Removal};
use crate::keys::plan::{self, Act, Plan, Role, Step, Unusable, View};
use crate::keys::view::Fresh;
use crate::state::Ensemble;
use crate::state::acls::Lookup;
use crate::state::leases::Lease;
use crate::znode::layout::{Layout, RESERVED};
use crate::znode::{Acl, Mode, Stat, acl, path};

/// How many times a batch may be planned. It is replanned when another client changes one of its keys, or a key that shares
/// a generation node with one.
const ROUNDS: usize = 256;

/// The encoded size of a step, excluding its path, value and ACL.
const STEP_BYTES: usize = 32;

/// Written bytes count this many times against the budget, because the servers copy, log and forward them, and keep-alives
/// queue behind them on the connection.
const WRITE_WEIGHT: usize = 8;

/// How to proceed after a step has failed, which aborts the whole multi.
enum Verdict {
    Conflict,
    /// The nodes have changed since they were read.
    Again,
    /// A parent node or a generation node is missing.
    MissingParent,
    /// The user may not create znodes beside the keys, so only the versions of the keys can be checked.
    NoCountChecks,
    /// The user may not use this generation node.
    NoGeneration,
}

/// The result of a commit.
pub(crate) struct Written {
    pub(crate) outcome: Outcome,
    /// The children of the directory that was to be listed, if the multi was applied and the listing has succeeded.
    pub(crate) children: Option<Vec<String>>,
}

impl From<Outcome> for Written {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, children: None }
    }
}

impl Ensemble {
    /// Commits a batch. The directory `listed` is read right after the multi, in the same round trip.
    pub(crate) async fn commit(self: &Arc<Self>, batch: &Batch, listed: Option<&str>) -> Result<Written> {
        let lease = batch.ops.iter().find_map(|op| match op {
            Op::Put { lease, .. } => lease.as_ref(),
            _ => None,
        });
        let Some(lease) = lease else {
            let client = self.sessions.client().await?;
            let before = self.leases.writes();
            let written = self.write(&client, batch, listed).await?;
            self.detach(batch, &written.outcome, before);
            return Ok(written);
        };
        // Spawn the write so that it completes even if the caller is cancelled. The lease must track every key that may be
        // attached to it.
        let lease = self.leases.find(lease)?;
        let ensemble = Arc::clone(self);
        let batch = batch.clone();
        let listed = listed.map(str::to_owned);
        let task = tokio::spawn(async move { ensemble.write_with_lease(&lease, &batch, listed.as_deref()).await });
        task.await.map_err(|source| interrupted("the commit's task ended early", source))?
    }

    async fn write_with_lease(&self, lease: &Lease, batch: &Batch, listed: Option<&str>) -> Result<Written> {
        // While this guard is held, this handle does not end the lease.
        let _writing = lease.begin_write().await?;
        self.sessions.settings.check_one_store().await?;
        let mut puts = HashMap::new();
        for op in &batch.ops {
            if let Op::Put { key, value, lease: Some(_), .. } = op {
                puts.insert(self.layout().value(key.as_bytes())?, value.clone());
            }
        }
        let leased: Vec<String> = puts.keys().cloned().collect();
        let _reserved = lease.reserve(&self.sessions, &leased).await?;
        let began = self.leases.begin(lease, puts, self.sessions.seen());
        let outcome = self.write(lease.client(), batch, listed).await.map_err(|error| match error.source() {
            // With this error nothing was written.
            Some(cause) if cause.downcast_ref() == Some(&Cause::SessionExpired) => lease_gone(),
            _ => error,
        });
        match outcome.as_ref().map(|written| &written.outcome) {
            Ok(committed @ Outcome::Committed { revision, .. }) => {
                self.detach(batch, committed, began);
                for value_node in &leased {
                    self.leases.attach(value_node, lease, *revision, began);
                }
            }
            Ok(Outcome::Conflict) => {
                self.leases.reject(&leased, began);
                for value_node in &leased {
                    lease.release(value_node);
                }
            }
            Err(error) if error.retry() == Retry::Ambiguous => self.leases.lose(began),
            Err(_) => self.leases.reject(&leased, began),
        }
        outcome
    }

    /// Clears the recorded lease of each key that the batch deleted or wrote without a lease.
    fn detach(&self, batch: &Batch, outcome: &Outcome, before: u64) {
        if matches!(outcome, Outcome::Committed { .. }) {
            let free = batch.ops.iter().filter(|op| !matches!(op, Op::Put { lease: Some(_), .. }));
            let keys = free.filter_map(|op| key_of(op).ok());
            self.leases.detach(keys.filter_map(|key| self.layout().value(key.as_bytes()).ok()), before);
        }
    }

    /// Commits a batch. If it has a lease, `client` must be that lease's session. A batch has at most one lease.
    pub(crate) async fn write(&self, client: &Client, batch: &Batch, listed: Option<&str>) -> Result<Written> {
        let mut parents = Parents::default();
        let written = self.write_in_rounds(client, batch, listed, &mut parents).await?;
        if written.outcome == Outcome::Conflict {
            parents.abandon(client, &self.sessions.settings).await;
        }
        Ok(written)
    }

    async fn write_in_rounds(
        &self,
        client: &Client,
        batch: &Batch,
        listed: Option<&str>,
        parents: &mut Parents,
    ) -> Result<Written> {
        let mut fresh = if batch.ops.is_empty() { Fresh::Strict } else { Fresh::MayLag };
        let mut known = plan::is_blind(self.layout(), batch).then(|| (View::default(), 0));
        let mut no_count_checks = false;
        let mut unusable = Unusable::default();
        let mut writer = client.writer().await?;
        let mut anchors = Anchors::new(client);
        for _ in 0..ROUNDS {
            let (mut view, shown) = match known.take() {
                Some(known) => known,
                None => self.view(client, batch, fresh, &unusable).await?,
            };
            if view.unusable != unusable {
                // Keys without a generation node need their directories, which were not read.
                unusable.denied.append(&mut view.unusable.denied);
                continue;
            }
            view.no_count_checks = no_count_checks;
            let steps = match plan::plan(self.layout(), batch, &view, client.id())? {
                Plan::Steps(steps) => steps,
                Plan::MissingGeneration(generation) => {
                    let denied = parents::create(self, client, &[], &[&generation], Removal::AfterUse).await?;
                    unusable.denied.extend(denied);
                    continue;
                }
                Plan::Conflict { surely: true } => return Ok(Outcome::Conflict.into()),
                Plan::Conflict { .. } | Plan::Nothing if fresh == Fresh::MayLag => {
                    fresh = Fresh::Strict;
                    continue;
                }
                Plan::Conflict { .. } => return Ok(Outcome::Conflict.into()),
                Plan::Nothing => {
                    let results = batch.ops.iter().map(|_| OpResult::Deleted { removed: 0, previous: None }).collect();
                    return Ok(Outcome::Committed { revision: Revision::new(shown.cast_unsigned()), results }.into());
                }
            };
            if let Some(login) = self.sessions.settings.login()
                && let Some(new) = steps.iter().find(|step| step.creates())
            {
                login.learn_hash(client, &new.path).await?;
            }
            let own = self.sessions.settings.acl();
            // A batch that is too large is refused before anything is created for it.
            request_bytes(client, &steps, &Chosen::default(), &own)?;
            if !no_count_checks && !plan::is_plain_put(batch) {
                unusable.distrusted.extend(self.distrusted(client, batch, &view, &steps).await?);
                if view.unusable != unusable {
                    continue;
                }
            }
            let loose = unanchored(self.layout(), &steps, &anchors);
            if !loose.is_empty() {
                // Concurrent count checks in the same directory make each other fail.
                writer = client.only_writer(writer).await?;
                for directory in loose {
                    match anchors.add(directory, &own).await {
                        Err(error) if error == ErrorKind::PermissionDenied && !no_count_checks => {
                            no_count_checks = true
                        }
                        added => added?,
                    }
                }
                continue;
            }
            let lacks_parent =
                |step: &Step| step.creates() && view.parents.get(path::parent(&step.path)) == Some(&None);
            if view.generations.values().any(Option::is_none)
                || (!parents.has_created() && steps.iter().any(lacks_parent))
            {
                unusable.denied.extend(parents.create(self, client, &steps).await?);
                if view.unusable != unusable {
                    continue;
                }
            }
            let steps = with_exact_versions(steps, &view);
            let login = own.first().filter(|_| self.sessions.settings.login().is_some());
            let acls = self.acls.choose(client, &steps, &view, login).await?;
            let bytes = request_bytes(client, &steps, &acls, &own)?;
            let mut children = None;
            let send = async || {
                let correction = self.acls.correct(client, &steps, &acls, listed);
                let outcome = client.multi(writes(&steps, &acls, &own));
                let listing = listed.map(|directory| (directory, client.get_children_and_stat(directory)));
                let outcome = outcome.await;
                if matches!(outcome, Ok(Multi::Applied { .. })) {
                    correction.await;
                    if let Some((directory, listing)) = listing {
                        let listing = listing.await.ok();
                        let stat = listing.as_ref().map(|listing| &listing.stat);
                        self.acls.correct_listed(client, &steps, &acls, directory, stat).await;
                        children = listing.map(|listing| listing.children);
                    }
                }
                outcome
            };
            let (step, cause) = match client.spend(bytes * WRITE_WEIGHT, send).await? {
                Ok(Multi::Applied { zxid, stats }) => {
                    let outcome = self.committed(batch, &view, &steps, &stats, zxid)?;
                    return Ok(Written { outcome, children });
                }
                Ok(Multi::Refused { cause: Cause::SessionExpired, .. }) if client.is_local().await => {
                    return Err(explain(Call::Write, Cause::EphemeralOnLocalSession));
                }
                Ok(Multi::Refused { index, cause }) => (steps.get(index).ok_or_else(mismatched)?, cause),
                Err(cause) => return Err(unanswered(bytes, cause)),
            };
            let verdict = match judge(self.layout(), batch, step, cause) {
                Err(error) if *error.kind() == ErrorKind::NotEmpty => return Err(not_empty(client, step, error).await),
                verdict => verdict?,
            };
            match verdict {
                Verdict::Conflict => return Ok(Outcome::Conflict.into()),
                Verdict::Again => {
                    if step.role == Role::CountCheck {
                        writer = client.only_writer(writer).await?;
                    }
                    fresh = Fresh::Behind;
                }
                Verdict::NoGeneration => {
                    unusable.denied.insert(step.path.clone());
                }
                Verdict::NoCountChecks if no_count_checks => return Err(explain(Call::Write, Cause::NoAuth)),
                Verdict::NoCountChecks => {
                    no_count_checks = true;
                    known = Some((view, shown));
                }
                Verdict::MissingParent => {
                    unusable.denied.extend(parents.create(self, client, &steps).await?);
                    known = Some((view, shown));
                }
            }
        }
        Err(contention())
    }

    /// Returns the generation nodes that the steps rely on, although someone who can replace a key may not update them.
    async fn distrusted(&self, client: &Client, batch: &Batch, view: &View, steps: &[Step]) -> Result<Vec<String>> {
        let is_relied_on = |step: &&Step| {
            step.role == Role::Generation && matches!(step.act, Act::Check(_) | Act::Set { version: Some(_), .. })
        };
        let check = async |step: &Step| {
            let Some(Some(stat)) = view.generations.get(&step.path) else { return Ok(None) };
            let Lookup::Known(generation) = self.acls.current(client, &step.path, stat).await? else { return Ok(None) };
            if acl::of_anyone(&generation.entries) & acl::UPDATE == acl::UPDATE {
                return Ok(None);
            }
            for key in plan::keys(batch)?.into_iter().filter(|key| path::generation(key.as_bytes()) == step.path) {
                let value_node = self.layout().value(key.as_bytes())?;
                let parent = path::parent(&value_node);
                let lookup = match view.parents.get(parent) {
                    Some(Some(stat)) => self.acls.current(client, parent, stat).await?,
                    Some(None) => self.acls.nearest(client, parent).await?,
                    // A count check would also need to read the parent.
                    None => Lookup::Hidden,
                };
                if matches!(lookup, Lookup::Known(parent) if !acl::covers_writers(&generation.entries, &parent.entries))
                {
                    return Ok(Some(step.path.clone()));
                }
            }
            Ok::<_, Error>(None)
        };
        let checks: Vec<_> = steps.iter().filter(is_relied_on).map(check).collect();
        Ok(try_join_all(checks).await?.into_iter().flatten().collect())
    }

    fn committed(
        &self,
        batch: &Batch,
        view: &View,
        steps: &[Step],
        stats: &[Option<Stat>],
        zxid: i64,
    ) -> Result<Outcome> {
        self.sessions.note(zxid);
        let result_of = |index: usize, op: &Op| {
            let key = key_of(op)?;
            let value_node = self.layout().value(key.as_bytes())?;
            let wanted = matches!(op, Op::Put { previous: true, .. } | Op::Delete { previous: true, .. });
            let seen = view.of(&value_node);
            let previous =
                seen.filter(|_| wanted).map(|(value, stat)| self.entry(key.clone(), &value_node, value.clone(), stat));
            let Op::Put { value, lease, .. } = op else {
                // A directory that lists do not show does not count as a removed key.
                let listed = seen.is_some_and(|(value, stat)| self.layout().lists(value, stat));
                return Ok(OpResult::Deleted { removed: u64::from(listed || previous.is_some()), previous });
            };
            let is_write = |step: &Step| step.role == Role::Op(index) && !matches!(step.act, Act::Check(_));
            let stat = steps.iter().zip(stats).rfind(|(step, _)| is_write(step)).and_then(|(_, stat)| *stat);
            // The reply to a create has no `Stat`.
            let mut stat = stat.unwrap_or(Stat { czxid: zxid, ..Stat::default() });
            stat.mzxid = zxid;
            let owner = (stat.ephemeral_owner != 0).then_some(LeaseId::Number(stat.ephemeral_owner));
            let entry = stat.entry(key.clone(), value.clone(), lease.clone().or(owner));
            Ok(OpResult::Put { entry, previous })
        };
        let results = batch.ops.iter().enumerate().map(|(index, op)| result_of(index, op)).collect::<Result<_>>()?;
        Ok(Outcome::Committed { revision: Revision::new(zxid.cast_unsigned()), results })
    }
}

/// Returns the directories of the native layout whose counts the steps check and that have no anchor.
fn unanchored<'a>(layout: Layout, steps: &'a [Step], anchors: &Anchors<'_>) -> Vec<&'a str> {
    let checked = steps.iter().filter(|step| step.act == Act::CreateNumbered).map(|step| path::parent(&step.path));
    checked.filter(|directory| !layout.is_plain(directory) && !anchors.has(directory)).collect()
}

/// Converts steps to the writes of a multi. A znode without a chosen ACL gets the user's `own`.
fn writes<'a>(steps: &'a [Step], acls: &'a Chosen, own: &'a [Acl]) -> impl Iterator<Item = Write<'a>> {
    steps.iter().enumerate().map(move |(index, Step { path, act, .. })| {
        let acl = acls.of(index).unwrap_or(own);
        match act {
            Act::Check(version) => Write::Check { path, version: *version },
            Act::Create { value, ephemeral: true } => Write::Create { path, value, acl, mode: Mode::Ephemeral },
            Act::Create { value, ephemeral: false } => Write::Create { path, value, acl, mode: Mode::Persistent },
            Act::CreateNumbered => Write::Create { path, value: b"", acl, mode: Mode::Sequential },
            Act::Set { value, version } => Write::Set { path, value, version: *version },
            Act::Delete(version) => Write::Delete { path, version: *version },
        }
    })
}

/// Returns an upper bound of a multi's size.
///
/// # Errors
/// Returns `TooLarge` if the server would close the connection.
fn request_bytes(client: &Client, steps: &[Step], acls: &Chosen, own: &[Acl]) -> Result<usize> {
    let size = |write| match write {
        Write::Create { path, value, acl, .. } => {
            path.len() + value.len() + acl.iter().map(|entry| entry.scheme.len() + entry.id.len() + 16).sum::<usize>()
        }
        Write::Set { path, value, .. } => path.len() + value.len(),
        Write::Check { path, .. } | Write::Delete { path, .. } => path.len(),
    };
    let bytes = writes(steps, acls, own).map(size).sum::<usize>() + STEP_BYTES * (steps.len() + 1);
    let limit = client.request_bytes;
    if bytes > limit {
        let message = format!(
            "the request has {bytes} bytes, ZooKeeper takes {limit}; if its `jute.maxbuffer` is higher, set `max_request_bytes`"
        );
        return Err(Error::new(ErrorKind::TooLarge { limit }, message));
    }
    Ok(bytes)
}

fn judge(layout: Layout, batch: &Batch, step: &Step, cause: Cause) -> Result<Verdict> {
    let (guard, op) = match step.role {
        Role::Guard(index) => (batch.guards.get(index), None),
        Role::Op(index) => {
            let op = batch.ops.get(index);
            let key = op.map(key_of).transpose()?;
            (batch.guards.iter().find(|guard| Some(guard.key()) == key), op)
        }
        Role::Generation | Role::CountCheck | Role::Directory | Role::Undo => (None, None),
    };
    match (&step.act, cause) {
        (_, Cause::NoAuth) if step.role == Role::CountCheck => Ok(Verdict::NoCountChecks),
        (_, Cause::NoAuth) if step.role == Role::Generation => Ok(Verdict::NoGeneration),
        (_, Cause::NoNode) if step.role == Role::Generation => Ok(Verdict::MissingParent),
        (Act::Create { .. }, Cause::NoNode) if !layout.is_plain(&step.path) => Ok(Verdict::MissingParent),
        (Act::Create { .. }, Cause::NodeExists) if matches!(guard, Some(Guard::Absent(_))) => Ok(Verdict::Conflict),
        (Act::Check(_), Cause::NoNode) => Ok(Verdict::Conflict),
        (_, Cause::NoNode | Cause::BadVersion | Cause::NodeExists) => Ok(Verdict::Again),
        (Act::Delete(_), Cause::NotEmpty) if layout.is_plain(&step.path) => Err(has_children(op)),
        (_, cause) => Err(explain(Call::Write, cause)),
    }
}

/// Returns a more helpful error if the znode's only child is kvdb's hidden directory.
async fn not_empty(client: &Client, step: &Step, error: Error) -> Error {
    match client.get_children(&step.path).await {
        Ok(children) if children == [RESERVED] => Error::new(
            ErrorKind::NotEmpty,
            format!(
                "only kvdb's own znodes are below it, which locks need; once no program locks there, `deleteall \
                 {}/{RESERVED}` in zkCli removes them",
                step.path
            ),
        ),
        _ => error,
    }
}

/// ZooKeeper does not delete a znode that has children, and an ephemeral znode cannot have any.
fn has_children(op: Option<&Op>) -> Error {
    match op {
        Some(Op::Put { .. }) => Error::invalid(
            "the key has keys below it: with `layout=plain` it can neither be attached to a lease nor detached from one",
        ),
        _ => Error::new(
            ErrorKind::NotEmpty,
            "with `layout=plain` delete the keys below it first: use `delete_tree` or `kvdb del --tree`",
        ),
    }
}
