//! Plans the multi that writes a batch, from what was read of its keys.
//!
//! A batch is planned against a *view*, the result of reading its keys. The multi must fail if that view is stale.
//! ZooKeeper can check a znode's data version, but the version restarts at 0 when the znode is deleted and recreated. Two
//! mechanisms detect that case:
//!
//! - A *generation node* is a znode shared by a group of keys. Every multi that creates or deletes one of them also sets
//!   the generation node. If its version is unchanged, none of the keys has been recreated since the read.
//! - A *count check* creates a sequential znode beside the key, and deletes it under the name that the view predicts. That name
//!   ends with the number of znodes that were ever created in the directory. The multi therefore fails if any program has created
//!   the key, or a znode beside it, since the read.
//!
//! The native layout uses generation nodes. The plain layout uses count checks, because other programs write to its tree and don't
//! set generation nodes. The native layout also uses count checks if this user, or another who can replace the key, may not update
//! the generation node.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvdb_core::{Batch, Error, ErrorKind, Guard, Key, Op, Result, Revision};
use kvdb_net::key_of;

use crate::znode::layout::Layout;
use crate::znode::{Stat, path};

/// The name prefix for temporary znodes, which a multi creates and then deletes.
const TEMPORARY: &str = "_kvdb-";

/// The generation nodes that a commit cannot rely on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unusable {
    /// The user may not read, write or create these.
    pub(crate) denied: BTreeSet<String>,
    /// Another writer may not update these. This commit still does, because processes of 0.1.14 rely on them.
    pub(crate) distrusted: BTreeSet<String>,
}

/// The result of reading a batch's keys. Their generation nodes and parent directories are read before the keys.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// Each generation node, or `None` if it does not exist.
    pub(crate) generations: BTreeMap<String, Option<Stat>>,
    /// The parents of the keys that rely on a generation node. Omits those that the user may not read.
    pub(crate) parents: BTreeMap<String, Option<Stat>>,
    /// By value node; `None` if the key does not exist.
    pub(crate) keys: BTreeMap<String, Option<(Bytes, Stat)>>,
    pub(crate) unusable: Unusable,
    /// The ancestors of the keys that rely on count checks. Omits directories that the user may not read.
    pub(crate) directories: BTreeMap<String, Option<Stat>>,
    /// Plain-layout keys that are ephemeral nodes and belong to none of this handle's leases.
    pub(crate) theirs: BTreeSet<String>,
    /// The user may not create znodes beside the keys.
    pub(crate) no_count_checks: bool,
}

impl View {
    pub(crate) fn of(&self, value_node: &str) -> Option<&(Bytes, Stat)> {
        self.keys.get(value_node)?.as_ref()
    }

    /// Returns the `Stat` of a directory, if it was read and exists.
    pub(crate) fn stat_of(&self, directory: &str) -> Option<&Stat> {
        self.parents.get(directory).or_else(|| self.directories.get(directory))?.as_ref()
    }

    /// The nearest existing directory above a path.
    fn directory_above<'p>(&self, path: &'p str) -> &'p str {
        path::ancestors(path).find(|directory| !self.is_missing(directory)).unwrap_or("/")
    }

    /// Returns whether a directory was read and does not exist.
    fn is_missing(&self, directory: &str) -> bool {
        matches!(self.directories.get(directory), Some(None))
    }
}

/// What a step of a multi is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Generation,
    /// Proves that nothing was created in a directory since it was read.
    CountCheck,
    /// Creates a directory above a key of the plain layout.
    Directory,
    /// A guard on a key that is not written, by its index.
    Guard(usize),
    /// An op, by its index.
    Op(usize),
    /// Deletes the node that a guard has created.
    Undo,
}

/// The operation that a step performs. A version of `None` matches any version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Act {
    Check(Option<i32>),
    Create {
        value: Bytes,
        ephemeral: bool,
    },
    /// Creates a sequential znode.
    CreateNumbered,
    Set {
        value: Bytes,
        version: Option<i32>,
    },
    Delete(Option<i32>),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) role: Role,
    pub(crate) path: String,
    pub(crate) act: Act,
}

impl Step {
    pub(crate) const fn creates(&self) -> bool {
        matches!(self.act, Act::Create { .. })
    }
}

#[derive(Debug)]
pub(crate) enum Plan {
    /// A guard does not hold. If `surely` is set, the view shows a later write, so the guard can never hold again.
    Conflict {
        surely: bool,
    },
    /// All guards hold and there is nothing to write.
    Nothing,
    /// A generation node that must be checked does not exist yet.
    MissingGeneration(String),
    Steps(Vec<Step>),
}

fn guards_of<'a>(batch: &'a Batch, key: &'a Key) -> impl Iterator<Item = &'a Guard> {
    batch.guards.iter().filter(move |guard| guard.key() == key)
}

/// Returns whether a batch can be sent without reading its keys first. It can if it only creates keys guarded as absent,
/// and no guard needs a revision. The plain layout always has to read the parent directories.
pub(crate) fn is_blind(layout: Layout, batch: &Batch) -> bool {
    let makes = |op: &Op| match op {
        Op::Put { key, .. } => guards_of(batch, key).any(|guard| matches!(guard, Guard::Absent(_))),
        _ => false,
    };
    let plain = |guard: &Guard| !matches!(guard, Guard::Unchanged(..));
    layout == Layout::Native && !batch.ops.is_empty() && batch.ops.iter().all(makes) && batch.guards.iter().all(plain)
}

/// Returns whether a batch is a single put whose outcome doesn't depend on the key that it overwrites.
pub(crate) fn is_plain_put(batch: &Batch) -> bool {
    batch.guards.is_empty() && matches!(batch.ops[..], [Op::Put { previous: false, .. }])
}

pub(crate) fn keys(batch: &Batch) -> Result<Vec<&Key>> {
    let mut keys: Vec<&Key> = batch.guards.iter().map(Guard::key).collect();
    for op in &batch.ops {
        keys.push(key_of(op)?);
    }
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}

/// What a multi does to a generation node.
#[derive(Default)]
struct Generation {
    set: bool,
    relied_on: bool,
}

/// The conditions that a multi relies on, apart from its keys' versions.
struct Dependencies<'a> {
    layout: Layout,
    view: &'a View,
    generations: BTreeMap<String, Generation>,
    /// Nothing may have been created in these directories since they were read.
    directories: BTreeSet<String>,
}

impl Dependencies<'_> {
    /// Makes the multi fail if the key was recreated since it was read. The plain layout skips this check unless `exactly`
    /// is set.
    fn rely_on(&mut self, key: &Key, value_node: &str, exactly: bool) {
        let distrusted = &self.view.unusable.distrusted;
        // Without count checks, even a generation node that some writers skip is better than none.
        let is_trusted = !exactly
            || distrusted.is_empty()
            || self.view.no_count_checks
            || !distrusted.contains(&path::generation(key.as_bytes()));
        if is_trusted && let Some(generation) = self.generation(key, value_node) {
            generation.relied_on = true;
        } else if !self.layout.is_plain(value_node) || (exactly && !self.view.no_count_checks) {
            self.directories.insert(self.view.directory_above(value_node).to_owned());
        }
    }

    /// Notes that the multi creates or deletes the key.
    fn renew(&mut self, key: &Key, value_node: &str) {
        if let Some(generation) = self.generation(key, value_node) {
            generation.set = true;
        }
    }

    /// Returns the generation node of a key, if it has one that the user may use.
    fn generation(&mut self, key: &Key, value_node: &str) -> Option<&mut Generation> {
        let node = path::generation(key.as_bytes());
        let usable = !self.layout.is_plain(value_node) && !self.view.unusable.denied.contains(&node);
        usable.then(|| self.generations.entry(node).or_default())
    }
}

/// Returns how many znodes were ever created in a directory. The next sequential znode gets this number. `counters.rs` explains
/// how the count overflows.
///
/// # Errors
/// Returns `StorageFull` if the server has stopped counting, because no count check could fail any more.
fn creations(directory: &str, stat: &Stat) -> Result<u32> {
    let count = stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2;
    if count == i32::MAX.cast_unsigned() {
        let message = format!(
            "ZooKeeper has stopped counting the znodes created in {directory}, so a condition on them cannot be checked; export \
             its keys, delete it with zkCli's `deleteall`, and import them into a new znode"
        );
        return Err(Error::new(ErrorKind::StorageFull, message));
    }
    Ok(count)
}

/// Returns steps that fail if anything was created in `directory` since it was read.
fn count_check(view: &View, directory: &str) -> Result<[Step; 2]> {
    let Some(stat) = view.directories.get(directory) else {
        let message = format!("the user may not read the znode {directory}, which this write needs");
        return Err(Error::new(ErrorKind::PermissionDenied, message));
    };
    let number = creations(directory, &stat.unwrap_or_default())?;
    let step = |name: &str, act| Step { role: Role::CountCheck, path: path::child(directory, name), act };
    Ok([step(TEMPORARY, Act::CreateNumbered), step(&format!("{TEMPORARY}{number:010}"), Act::Delete(None))])
}

/// Creates the missing directories above the new keys of a batch, in the plain layout.
fn missing_directories(layout: Layout, view: &View, writes: &[Step]) -> Vec<Step> {
    let ours: BTreeSet<&str> = writes.iter().filter(|step| step.creates()).map(|step| step.path.as_str()).collect();
    let deleted: BTreeSet<&str> =
        writes.iter().filter(|step| matches!(step.act, Act::Delete(_))).map(|step| step.path.as_str()).collect();
    let missing: BTreeSet<&str> = ours
        .iter()
        .filter(|path| layout.is_plain(path))
        .flat_map(|path| path::ancestors(path))
        .filter(|directory| *directory != "/" && !ours.contains(directory))
        .filter(|directory| view.is_missing(directory) || deleted.contains(directory))
        .collect();
    let act = || Act::Create { value: Bytes::new(), ephemeral: false };
    missing.into_iter().map(|path| Step { role: Role::Directory, path: path.to_owned(), act: act() }).collect()
}

/// Returns the steps that write a batch, given what was read of its keys. `session` is the id of the session that will send them.
///
/// The multi first proves that the view is still current, by generation nodes and count checks. It then checks the guards on keys
/// that it doesn't write, and writes last.
pub(crate) fn plan(layout: Layout, batch: &Batch, view: &View, session: i64) -> Result<Plan> {
    let guard_nodes = batch.guards.iter().map(|guard| layout.value(guard.key().as_bytes()));
    let guard_nodes = guard_nodes.collect::<Result<Vec<String>>>()?;
    if let Some(conflict) = find_conflict(batch, &guard_nodes, view) {
        return Ok(conflict);
    }
    let mut dependencies = Dependencies { layout, view, generations: BTreeMap::new(), directories: BTreeSet::new() };
    let mut writes = Vec::new();
    let mut written: Vec<&Key> = Vec::new();
    for (index, op) in batch.ops.iter().enumerate() {
        let key = key_of(op)?;
        let value_node = layout.value(key.as_bytes())?;
        let acts = write_key(batch, op, key, &value_node, session, &mut dependencies);
        if !acts.is_empty() {
            written.push(key);
        }
        writes.extend(acts.into_iter().map(|act| Step { role: Role::Op(index), path: value_node.clone(), act }));
    }
    if writes.is_empty() {
        return Ok(Plan::Nothing);
    }
    let checks = check_guards(batch, guard_nodes, &written, &mut dependencies);
    let mut steps = match generation_steps(&dependencies) {
        Ok(steps) => steps,
        Err(missing_node) => return Ok(Plan::MissingGeneration(missing_node)),
    };
    for directory in &dependencies.directories {
        steps.extend(count_check(view, directory)?);
    }
    if layout == Layout::Plain {
        writes.extend(missing_directories(layout, view, &writes));
        writes.sort_by(in_tree_order);
    }
    steps.extend(checks);
    steps.extend(writes);
    Ok(Plan::Steps(steps))
}

/// Returns a conflict if the view shows that a guard does not hold. `guard_nodes` has the value node of each guard.
fn find_conflict(batch: &Batch, guard_nodes: &[String], view: &View) -> Option<Plan> {
    for (guard, value_node) in batch.guards.iter().zip(guard_nodes) {
        let seen = view.of(value_node);
        let holds = match guard {
            Guard::Absent(_) => seen.is_none(),
            // If the key was not read, the multi checks this guard.
            Guard::Present(_) => seen.is_some() || !view.keys.contains_key(value_node),
            Guard::Unchanged(_, revision) => seen.is_some_and(|(_, stat)| *revision == stat.mzxid.cast_unsigned()),
        };
        if !holds {
            let later = |revision: &Revision| seen.is_some_and(|(_, stat)| stat.mzxid.cast_unsigned() > revision.get());
            return Some(Plan::Conflict { surely: matches!(guard, Guard::Unchanged(_, revision) if later(revision)) });
        }
    }
    None
}

/// Returns the acts that apply one op to its value node and enforce the guards on that key. Deleting an absent key needs
/// none.
fn write_key(
    batch: &Batch,
    op: &Op,
    key: &Key,
    value_node: &str,
    session: i64,
    dependencies: &mut Dependencies<'_>,
) -> Vec<Act> {
    let view = dependencies.view;
    // Require the exact version that was read if the op returns the previous entry or has an `Unchanged` guard.
    let required_version = |stat: &Stat, previous: bool| {
        let is_required = previous || guards_of(batch, key).any(|guard| matches!(guard, Guard::Unchanged(..)));
        is_required.then_some(stat.version)
    };
    match (op, view.of(value_node).map(|(_, stat)| stat)) {
        (Op::Put { value, lease, .. }, None) => {
            dependencies.renew(key, value_node);
            vec![Act::Create { value: value.clone(), ephemeral: lease.is_some() }]
        }
        (Op::Put { value, lease, previous, .. }, Some(stat)) => {
            let version = required_version(stat, *previous);
            dependencies.rely_on(key, value_node, version.is_some());
            let owner = if lease.is_some() { session } else { 0 };
            // Like zkCli's `set`, this keeps the node ephemeral if another program's session owns it.
            if stat.ephemeral_owner == owner || (lease.is_none() && view.theirs.contains(value_node)) {
                return vec![Act::Set { value: value.clone(), version }];
            }
            // A znode cannot change its owner, so it is replaced.
            dependencies.renew(key, value_node);
            vec![Act::Delete(version), Act::Create { value: value.clone(), ephemeral: lease.is_some() }]
        }
        (Op::Delete { .. }, None) => {
            dependencies.rely_on(key, value_node, true);
            Vec::new()
        }
        (Op::Delete { previous, .. }, Some(stat)) => {
            let version = required_version(stat, *previous);
            if version.is_some() {
                dependencies.rely_on(key, value_node, true);
            }
            dependencies.renew(key, value_node);
            vec![Act::Delete(version)]
        }
        (Op::DeleteRange { .. }, _) => Vec::new(),
    }
}

/// Returns the steps that enforce the guards on keys that the batch doesn't write.
fn check_guards(
    batch: &Batch,
    guard_nodes: Vec<String>,
    written: &[&Key],
    dependencies: &mut Dependencies<'_>,
) -> Vec<Step> {
    let mut checks = Vec::new();
    for (index, (guard, value_node)) in batch.guards.iter().zip(guard_nodes).enumerate() {
        if written.contains(&guard.key()) {
            continue;
        }
        let role = Role::Guard(index);
        match guard {
            Guard::Absent(key) if dependencies.layout.is_plain(&value_node) => {
                dependencies.rely_on(key, &value_node, true)
            }
            // ZooKeeper has no check for absence, but creating the znode fails if it exists.
            Guard::Absent(_) => {
                let create = Act::Create { value: Bytes::new(), ephemeral: false };
                checks.push(Step { role, path: value_node.clone(), act: create });
                checks.push(Step { role: Role::Undo, path: value_node, act: Act::Delete(None) });
            }
            Guard::Present(_) => checks.push(Step { role, path: value_node, act: Act::Check(None) }),
            Guard::Unchanged(key, _) => {
                dependencies.rely_on(key, &value_node, true);
                let version = dependencies.view.of(&value_node).map(|(_, stat)| stat.version);
                checks.push(Step { role, path: value_node, act: Act::Check(version) });
            }
        }
    }
    checks
}

/// Returns the steps that set the generation nodes of created and deleted keys, and check those that the multi relies on.
///
/// # Errors
/// Returns the path of a node that must be checked, but does not exist yet.
fn generation_steps(dependencies: &Dependencies<'_>) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    for (path, generation) in &dependencies.generations {
        let version = if generation.relied_on {
            Some(dependencies.view.generations.get(path).copied().flatten().ok_or_else(|| path.clone())?.version)
        } else {
            None
        };
        let act = match (generation.set, version) {
            (true, version) => Act::Set { value: Bytes::new(), version },
            (false, Some(_)) => Act::Check(version),
            (false, None) => continue,
        };
        steps.push(Step { role: Role::Generation, path: path.clone(), act });
    }
    Ok(steps)
}

/// Orders deletions first, with children before parents. Other steps follow, with parents before children.
fn in_tree_order(one: &Step, other: &Step) -> Ordering {
    match (&one.act, &other.act) {
        (Act::Delete(_), Act::Delete(_)) => other.path.cmp(&one.path),
        (Act::Delete(_), _) => Ordering::Less,
        (_, Act::Delete(_)) => Ordering::Greater,
        _ => one.path.cmp(&other.path),
    }
}

#[cfg(test)]
mod tests {
    use kvdb_core::LeaseId;

    use super::*;

    fn stat(mzxid: i64, version: i32, owner: i64) -> Stat {
        Stat { czxid: 1, mzxid, pzxid: 1, version, ephemeral_owner: owner, ..Stat::default() }
    }

    fn view(seen: &[(&str, Option<Stat>)]) -> View {
        let mut view = View::default();
        for (key, found) in seen {
            view.generations.insert(path::generation(key.as_bytes()), Some(stat(1, 7, 0)));
            view.keys.insert(path::value_node(key.as_bytes()), found.map(|stat| (Bytes::new(), stat)));
        }
        view
    }

    fn put(key: &str, lease: Option<i64>, previous: bool) -> Op {
        Op::Put { key: key.into(), value: "v".into(), lease: lease.map(LeaseId::Number), previous }
    }

    fn delete(key: &str, previous: bool) -> Op {
        Op::Delete { key: key.into(), previous }
    }

    /// The steps as text: generations as `g`, any version as `*`.
    fn shown(guards: Vec<Guard>, ops: Vec<Op>, seen: &[(&str, Option<Stat>)], session: Option<i64>) -> String {
        shown_plan(plan(Layout::Native, &Batch { guards, ops }, &view(seen), session.unwrap_or(1)).unwrap())
    }

    fn shown_plan(plan: Plan) -> String {
        match plan {
            Plan::Conflict { surely: true } => "conflict for good".to_owned(),
            Plan::Conflict { surely: false } => "conflict".to_owned(),
            Plan::Nothing => "nothing".to_owned(),
            Plan::MissingGeneration(_) => "missing generation".to_owned(),
            Plan::Steps(steps) => {
                let version = |version: &Option<i32>| version.map_or("*".to_owned(), |version| version.to_string());
                let step = |step: &Step| {
                    let path = if step.role == Role::Generation { "g" } else { &step.path };
                    match &step.act {
                        Act::Check(of) => format!("check {path} {}", version(of)),
                        Act::Create { ephemeral: true, .. } => format!("hold {path}"),
                        Act::Create { .. } => format!("create {path}"),
                        Act::CreateNumbered => format!("number {path}"),
                        Act::Set { version: of, .. } => format!("set {path} {}", version(of)),
                        Act::Delete(of) => format!("delete {path} {}", version(of)),
                    }
                };
                steps.iter().map(step).collect::<Vec<_>>().join(", ")
            }
        }
    }

    #[test]
    fn a_put_depends_on_the_state_of_the_key() {
        let there = [("a", Some(stat(9, 3, 0)))];
        let held = [("a", Some(stat(9, 3, 5)))];
        let none = [("a", None)];
        let plain = || vec![put("a", None, false)];
        assert_eq!(shown(vec![], plain(), &none, None), "set g *, create /a=");
        assert_eq!(shown(vec![], plain(), &there, None), "check g 7, set /a= *");
        assert_eq!(shown(vec![], vec![put("a", None, true)], &there, None), "check g 7, set /a= 3");
        assert_eq!(shown(vec![], plain(), &held, None), "set g 7, delete /a= *, create /a=");
        let leased = || vec![put("a", Some(1), false)];
        assert_eq!(shown(vec![], leased(), &none, Some(5)), "set g *, hold /a=");
        assert_eq!(shown(vec![], leased(), &there, Some(5)), "set g 7, delete /a= *, hold /a=");
        assert_eq!(shown(vec![], leased(), &held, Some(5)), "check g 7, set /a= *");
        assert_eq!(shown(vec![], leased(), &held, Some(6)), "set g 7, delete /a= *, hold /a=");
    }

    #[test]
    fn a_guard_on_a_written_key_is_part_of_the_write() {
        let there = [("a", Some(stat(9, 3, 0)))];
        let unchanged = |revision| vec![Guard::Unchanged("a".into(), Revision::new(revision))];
        assert_eq!(shown(unchanged(9), vec![put("a", None, false)], &there, None), "check g 7, set /a= 3");
        assert_eq!(shown(unchanged(9), vec![delete("a", false)], &there, None), "set g 7, delete /a= 3");
        // Revision 9 was read: 8 was overwritten, and 10 can be a write that the server has not received yet.
        assert_eq!(shown(unchanged(8), vec![delete("a", false)], &there, None), "conflict for good");
        assert_eq!(shown(unchanged(10), vec![delete("a", false)], &there, None), "conflict");
        let absent = || vec![Guard::Absent("a".into())];
        assert_eq!(shown(absent(), vec![put("a", None, false)], &[("a", None)], None), "set g *, create /a=");
        assert_eq!(shown(absent(), vec![put("a", None, false)], &there, None), "conflict");
        assert_eq!(
            shown(vec![Guard::Present("a".into())], vec![delete("a", false)], &there, None),
            "set g *, delete /a= *"
        );
    }

    #[test]
    fn a_guard_on_another_key_is_a_check() {
        let seen = [("a", None), ("b", Some(stat(9, 3, 0))), ("c", None)];
        let guards = vec![Guard::Absent("c".into()), Guard::Present("b".into())];
        assert_eq!(
            shown(guards, vec![put("a", None, false)], &seen, None),
            "set g *, create /c=, delete /c= *, check /b= *, create /a="
        );
        let guards = vec![Guard::Unchanged("b".into(), Revision::new(9))];
        let text = shown(guards, vec![put("a", None, false)], &seen, None);
        assert!(text.contains("check g 7") && text.contains("set g *") && text.contains("check /b= 3"), "{text}");
    }

    #[test]
    fn deleting_an_absent_key_writes_nothing_and_checks_that_it_stays_absent() {
        assert_eq!(shown(vec![], vec![delete("a", true)], &[("a", None)], None), "nothing");
        let text = shown(vec![], vec![delete("a", true), put("b", None, false)], &[("a", None), ("b", None)], None);
        assert!(text.contains("check g 7") && text.contains("create /b="), "{text}");
        let guards = vec![Guard::Absent("a".into())];
        assert_eq!(shown(guards, vec![delete("a", true)], &[("a", None)], None), "nothing");
    }

    #[test]
    fn a_distrusted_generation_node_is_updated_but_a_count_check_guards_the_key() {
        let mut view = view(&[("a", Some(stat(9, 3, 0)))]);
        view.unusable.distrusted.insert(path::generation(b"a"));
        view.directories.insert("/".to_owned(), Some(stat(1, 0, 0)));
        let batch =
            Batch { guards: vec![Guard::Unchanged("a".into(), Revision::new(9))], ops: vec![delete("a", false)] };
        let steps = |view: &View| shown_plan(plan(Layout::Native, &batch, view, 1).unwrap());
        assert_eq!(steps(&view), "set g *, number /_kvdb-, delete /_kvdb-0000000000 *, delete /a= 3");
        view.no_count_checks = true;
        assert_eq!(steps(&view), "set g 7, delete /a= 3");
    }

    /// The steps in the plain layout. `there` lists the existing znodes.
    fn plain(guards: Vec<Guard>, ops: Vec<Op>, there: &[(&str, Stat)]) -> String {
        let mut view = View::default();
        let of = |path: &str| there.iter().find(|(there, _)| *there == path).map(|(_, stat)| *stat);
        view.directories.insert("/".to_owned(), Some(Stat { cversion: 1, num_children: 3, ..stat(1, 0, 0) }));
        for key in keys(&Batch { guards: guards.clone(), ops: ops.clone() }).unwrap() {
            let path = Layout::Plain.value(key.as_bytes()).unwrap();
            for directory in path::ancestors(&path).filter(|directory| *directory != "/") {
                view.directories.insert(directory.to_owned(), of(directory));
            }
            view.keys.insert(path.clone(), of(&path).map(|stat| (Bytes::new(), stat)));
        }
        shown_plan(plan(Layout::Plain, &Batch { guards, ops }, &view, 1).unwrap())
    }

    #[test]
    fn a_plain_put_is_one_set_or_also_creates_the_directories() {
        let there = [("/a", stat(9, 3, 0))];
        assert_eq!(plain(vec![], vec![put("a", None, false)], &there), "set /a *");
        let made = "create /b, create /b/c, create /b/c/d";
        assert_eq!(plain(vec![], vec![put("b/c/d", None, false)], &there), made);
        let both = vec![put("b/c/d", None, false), put("b/c", None, false)];
        assert_eq!(plain(vec![], both, &there), made, "a parent that is also written is created once");
    }

    #[test]
    fn a_plain_guard_fails_if_anything_was_created_beside_the_key() {
        let there = [("/a", Stat { cversion: 5, num_children: 3, ..stat(1, 0, 0) }), ("/a/k", stat(9, 3, 0))];
        let unchanged = |revision| vec![Guard::Unchanged("a/k".into(), Revision::new(revision))];
        let pinned = "number /a/_kvdb-, delete /a/_kvdb-0000000004 *, set /a/k 3";
        assert_eq!(plain(unchanged(9), vec![put("a/k", None, false)], &there), pinned);
        assert_eq!(plain(unchanged(8), vec![put("a/k", None, false)], &there), "conflict for good");
        let deleted = "number /a/_kvdb-, delete /a/_kvdb-0000000004 *, delete /a/k 3";
        assert_eq!(plain(vec![], vec![delete("a/k", true)], &there), deleted);
        let absent = vec![Guard::Absent("x/y".into())];
        let text = plain(absent, vec![put("a/k", None, false)], &there);
        assert_eq!(text, "number /_kvdb-, delete /_kvdb-0000000002 *, set /a/k *");
    }

    #[test]
    fn a_plain_tree_is_deleted_from_the_bottom() {
        let there = [("/a", stat(1, 0, 0)), ("/a/b", stat(9, 3, 0)), ("/a/b/c", stat(9, 3, 0))];
        let text = plain(vec![], vec![delete("a/b", false), delete("a/b/c", false)], &there);
        assert!(text.ends_with("delete /a/b/c *, delete /a/b *"), "{text}");
        // The deleted key above a new key becomes a directory without a value.
        let text = plain(vec![], vec![delete("a/b/c", false), put("a/b/c/d", None, false)], &there);
        assert!(text.ends_with("delete /a/b/c *, create /a/b/c, create /a/b/c/d"), "{text}");
    }

    #[test]
    fn creating_absent_keys_needs_no_read() {
        let absent = |key: &str| Guard::Absent(key.into());
        let batch = |guards, ops| Batch { guards, ops };
        assert!(is_blind(Layout::Native, &batch(vec![absent("a"), absent("b")], vec![put("a", None, true)])));
        assert!(!is_blind(Layout::Native, &batch(vec![absent("b")], vec![put("a", None, true)])));
        assert!(!is_blind(
            Layout::Native,
            &batch(vec![absent("a"), Guard::Unchanged("b".into(), Revision::new(1))], vec![put("a", None, true)])
        ));
        assert!(!is_blind(Layout::Native, &batch(vec![absent("a")], vec![delete("a", true)])));
        assert!(!is_blind(Layout::Native, &batch(vec![absent("a")], vec![])));
    }
}
