//! Commits a batch: reads its keys if necessary, then sends one multi (a ZooKeeper transaction). If another client changes
//! the keys in between, both steps are retried. See `plan.rs` for views, generation nodes and probes.

use std::collections::{BTreeSet, HashMap};
use std::error::Error as _;
use std::sync::Arc;

use kvdb_core::{Batch, Entry, Error, ErrorKind, Guard, Key, LeaseId, Op, OpResult, Outcome, Result, Retry, Revision};
use kvdb_net::{Call, key_of};
use zookeeper::{Acls, CreateMode, Error as Cause, MultiWriteError, MultiWriteResult, MultiWriter, Stat};

use crate::anchor::Anchors;
use crate::backend::Shared;
use crate::budget::Client;
use crate::client::reply;
use crate::error::{contention, explain, lease_gone, mismatched, unanswered};
use crate::layout::{Layout, RESERVED};
use crate::lease::Hold;
use crate::parents::{self, Parents, Removal};
use crate::path;
use crate::plan::{self, Act, LeaseOwner, Plan, Role, Step, View};
use crate::view::Fresh;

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
    NoProbes,
    /// The user may not use this generation node.
    NoGeneration,
}

impl Shared {
    pub(crate) async fn commit(self: &Arc<Self>, batch: &Batch) -> Result<Outcome> {
        let lease = batch.ops.iter().find_map(|op| match op {
            Op::Put { lease, .. } => lease.as_ref(),
            _ => None,
        });
        let Some(lease) = lease else {
            let client = self.sessions.client().await?;
            let before = self.leases.writes();
            let outcome = self.write(&client, batch, None).await?;
            self.detach(batch, &outcome, before);
            return Ok(outcome);
        };
        // Spawn the write so that it completes even if the caller is cancelled. The lease must track every key that may be
        // attached to it.
        let hold = self.leases.hold(lease, self.sessions.settings.dial_timeout)?;
        let (shared, batch, lease) = (Arc::clone(self), batch.clone(), lease.clone());
        let task = tokio::spawn(async move { shared.write_with_lease(&lease, hold, &batch).await });
        task.await.map_err(|source| {
            Error::new(ErrorKind::Internal, "the commit's task ended early")
                .with_retry(Retry::Ambiguous)
                .with_source(source)
        })?
    }

    async fn write_with_lease(&self, lease: &LeaseId, hold: Hold, batch: &Batch) -> Result<Outcome> {
        // While this guard is held, this handle does not end the lease.
        let _writing = hold.writing().await?;
        let mut puts = HashMap::new();
        for op in &batch.ops {
            if let Op::Put { key, value, lease: Some(_), .. } = op {
                puts.insert(self.layout().value(key.as_bytes())?, value.clone());
            }
        }
        let leased: Vec<String> = puts.keys().cloned().collect();
        let _reserved = hold.reserve(&self.sessions, &leased).await?;
        let lease_owner = LeaseOwner { lease: lease.clone(), session: hold.session() };
        let began = self.leases.begin(&hold, puts, self.sessions.seen());
        let outcome =
            self.write(hold.client(), batch, Some(&lease_owner)).await.map_err(|error| match error.source() {
                // With these two errors nothing was written.
                Some(cause) if matches!(cause.downcast_ref(), Some(Cause::SessionExpired | Cause::ClientClosed)) => {
                    lease_gone()
                }
                _ => error,
            });
        match &outcome {
            Ok(committed @ Outcome::Committed { revision, .. }) => {
                self.detach(batch, committed, began);
                for value_node in &leased {
                    self.leases.attach(value_node, &hold, *revision, began);
                }
            }
            Ok(Outcome::Conflict) => {
                self.leases.reject(&leased, began);
                hold.release(&leased);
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

    pub(crate) async fn write(
        &self,
        client: &Client,
        batch: &Batch,
        lease_owner: Option<&LeaseOwner>,
    ) -> Result<Outcome> {
        let mut parents = Parents::default();
        let outcome = self.write_in_rounds(client, batch, lease_owner, &mut parents).await?;
        if matches!(outcome, Outcome::Conflict) {
            parents.abandon(client, &self.sessions.settings).await;
        }
        Ok(outcome)
    }

    async fn write_in_rounds(
        &self,
        client: &Client,
        batch: &Batch,
        lease_owner: Option<&LeaseOwner>,
        parents: &mut Parents,
    ) -> Result<Outcome> {
        let mut fresh = if batch.ops.is_empty() { Fresh::Strict } else { Fresh::MayLag };
        let mut known = plan::is_blind(self.layout(), batch).then(|| (View::default(), 0));
        let (mut no_probes, mut denied) = (false, BTreeSet::new());
        let mut writer = client.writer().await?;
        let mut anchors = Anchors::new(client);
        for _ in 0..ROUNDS {
            let (mut view, shown) = match known.take() {
                Some(known) => known,
                None => self.view(client, batch, fresh, &denied).await?,
            };
            if view.denied != denied {
                // Keys without a generation node need their directories, which were not read.
                denied.append(&mut view.denied);
                continue;
            }
            view.no_probes = no_probes;
            let steps = match plan::plan(self.layout(), batch, &view, lease_owner)? {
                Plan::Steps(steps) => steps,
                Plan::MissingGeneration(generation) => {
                    let settings = &self.sessions.settings;
                    denied.extend(parents::create(client, &[], &[&generation], Removal::AfterUse, settings).await?);
                    continue;
                }
                Plan::Conflict { surely: true } => return Ok(Outcome::Conflict),
                Plan::Conflict { .. } | Plan::Nothing if fresh == Fresh::MayLag => {
                    fresh = Fresh::Strict;
                    continue;
                }
                Plan::Conflict { .. } => return Ok(Outcome::Conflict),
                Plan::Nothing => {
                    let results = batch.ops.iter().map(|_| OpResult::Deleted { removed: 0, previous: None }).collect();
                    return Ok(Outcome::Committed { revision: Revision::new(shown.cast_unsigned()), results });
                }
            };
            let (mut multi, bytes) = self.multi(client, &steps)?;
            let loose = unanchored(self.layout(), &steps, &anchors);
            if !loose.is_empty() {
                // Concurrent probes in the same directory make each other fail.
                writer = client.only_writer(writer).await?;
                for directory in loose {
                    anchors.add(directory, &self.sessions.settings.acl()).await?;
                }
                continue;
            }
            if view.generations.values().any(Option::is_none) {
                denied.extend(self.create_parents(client, &steps, parents).await?);
                if view.denied != denied {
                    continue;
                }
            }
            let failed = match client.spend(bytes * WRITE_WEIGHT, || multi.commit()).await? {
                Ok(results) => {
                    let zxid = match results.iter().find_map(stat_of) {
                        Some(stat) => stat.mzxid,
                        // The write was applied, so it must not be retried even if this read fails.
                        None => {
                            last_change(client, &steps).await.map_err(|error| error.with_retry(Retry::Ambiguous))?
                        }
                    };
                    return self.committed(batch, &view, lease_owner, &steps, &results, zxid);
                }
                Err(MultiWriteError::RequestFailed { source }) => return Err(unanswered(bytes, source)),
                Err(MultiWriteError::OperationFailed { index, source }) => (steps.get(index), source),
            };
            let (Some(step), cause) = failed else { return Err(mismatched()) };
            let verdict = match judge(self.layout(), batch, step, cause) {
                Err(error) if *error.kind() == ErrorKind::NotEmpty => return Err(not_empty(client, step, error).await),
                verdict => verdict?,
            };
            match verdict {
                Verdict::Conflict => return Ok(Outcome::Conflict),
                Verdict::Again => {
                    if step.role == Role::Probe {
                        writer = client.only_writer(writer).await?;
                    }
                    fresh = Fresh::Behind;
                }
                Verdict::NoGeneration => {
                    denied.insert(step.path.clone());
                }
                Verdict::NoProbes if no_probes => return Err(explain(Call::Write, Cause::NoAuth)),
                Verdict::NoProbes => {
                    no_probes = true;
                    known = Some((view, shown));
                }
                Verdict::MissingParent => {
                    denied.extend(self.create_parents(client, &steps, parents).await?);
                    known = Some((view, shown));
                }
            }
        }
        Err(contention())
    }

    /// Creates the parent nodes and generation nodes that these steps need. Returns the denied generation nodes.
    async fn create_parents(&self, client: &Client, steps: &[Step], parents: &mut Parents) -> Result<Vec<String>> {
        let creates = steps.iter().filter(|step| matches!(step.act, Act::Create { .. }));
        let value_nodes: Vec<&str> = creates.map(|step| step.path.as_str()).collect();
        let generations = steps.iter().filter(|step| step.role == Role::Generation);
        let own: Vec<&str> = generations.map(|step| step.path.as_str()).collect();
        parents.create(client, &value_nodes, &own, &self.sessions.settings).await
    }

    fn multi<'a>(&self, client: &'a Client, steps: &[Step]) -> Result<(MultiWriter<'a>, usize)> {
        let acl = self.sessions.settings.acl();
        let acl = Acls::new(&acl);
        let acl_bytes: usize = acl.iter().map(|acl| acl.scheme().len() + acl.id().len() + 16).sum();
        let mut writer = client.new_multi_writer();
        let mut bytes = STEP_BYTES;
        for Step { path, act, .. } in steps {
            bytes += STEP_BYTES + path.len();
            let added = match act {
                Act::Check(version) => writer.add_check_version(path, *version),
                Act::Create { value, ephemeral } => {
                    bytes += value.len() + acl_bytes;
                    let mode = if *ephemeral { CreateMode::Ephemeral } else { CreateMode::Persistent };
                    writer.add_create(path, value, &mode.with_acls(acl))
                }
                Act::CreateNumbered => {
                    bytes += acl_bytes;
                    writer.add_create(path, b"", &CreateMode::PersistentSequential.with_acls(acl))
                }
                Act::Set { value, version } => {
                    bytes += value.len();
                    writer.add_set_data(path, value, *version)
                }
                Act::Delete(version) => writer.add_delete(path, *version),
            };
            added.map_err(|cause| explain(Call::Read, cause))?;
        }
        let limit = client.request_bytes;
        if bytes > limit {
            let message = format!(
                "the request has {bytes} bytes, ZooKeeper takes {limit}; if its `jute.maxbuffer` is higher, set \
                 `max_request_bytes`"
            );
            return Err(Error::new(ErrorKind::TooLarge { limit }, message));
        }
        Ok((writer, bytes))
    }

    fn committed(
        &self,
        batch: &Batch,
        view: &View,
        lease_owner: Option<&LeaseOwner>,
        steps: &[Step],
        results: &[MultiWriteResult],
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
            let ours = steps.iter().zip(results).filter(|(step, _)| step.role == Role::Op(index)).last();
            let stat = ours.and_then(|(_, result)| stat_of(result));
            let theirs = stat.map(|stat| stat.ephemeral_owner).filter(|owner| *owner != 0 && lease.is_none());
            let (created, version) = match stat {
                Some(stat) => (Revision::new(stat.czxid.cast_unsigned()), u64::from(stat.version.cast_unsigned()) + 1),
                None => (Revision::new(zxid.cast_unsigned()), 1),
            };
            let entry = Entry {
                key: Key::clone(key),
                value: value.clone(),
                created,
                modified: Revision::new(zxid.cast_unsigned()),
                version: Some(version),
                lease: lease
                    .as_ref()
                    .and(lease_owner)
                    .map(|lease_owner| lease_owner.lease.clone())
                    .or(theirs.map(LeaseId::Number)),
                ttl: None,
            };
            Ok(OpResult::Put { entry, previous })
        };
        let results = batch.ops.iter().enumerate().map(|(index, op)| result_of(index, op)).collect::<Result<_>>()?;
        Ok(Outcome::Committed { revision: Revision::new(zxid.cast_unsigned()), results })
    }
}

/// Returns the directories of the native layout that the steps probe and that have no anchor.
fn unanchored<'a>(layout: Layout, steps: &'a [Step], anchors: &Anchors<'_>) -> Vec<&'a str> {
    let probed = steps.iter().filter(|step| step.act == Act::CreateNumbered).map(|step| path::parent(&step.path));
    probed.filter(|directory| !layout.is_plain(directory) && !anchors.has(directory)).collect()
}

/// Returns the `Stat` of a node that the multi set. Its `mzxid` is the zxid of the whole multi.
fn stat_of(result: &MultiWriteResult) -> Option<Stat> {
    match result {
        MultiWriteResult::SetData { stat } => Some(*stat),
        _ => None,
    }
}

/// Reads the zxid of the last change to a multi's nodes. Used when the multi's results contain no zxid.
async fn last_change(client: &Client, steps: &[Step]) -> Result<i64> {
    let Some(step) = steps.last() else { return Err(mismatched()) };
    if let Some(stat) = reply(Call::Write, client.check_stat(&step.path)).await? {
        return Ok(stat.mzxid);
    }
    let above = reply(Call::Write, client.check_stat(path::parent(&step.path))).await?;
    Ok(above.map_or(1, |stat| stat.pzxid))
}

fn judge(layout: Layout, batch: &Batch, step: &Step, cause: Cause) -> Result<Verdict> {
    let (guard, op) = match step.role {
        Role::Guard(index) => (batch.guards.get(index), None),
        Role::Op(index) => {
            let op = batch.ops.get(index);
            let key = op.map(key_of).transpose()?;
            (batch.guards.iter().find(|guard| Some(guard.key()) == key), op)
        }
        Role::Generation | Role::Probe | Role::Directory | Role::Undo => (None, None),
    };
    match (&step.act, cause) {
        (_, Cause::NoAuth) if step.role == Role::Probe => Ok(Verdict::NoProbes),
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
    match client.list_children(&step.path).await {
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
