//! Tests the `shared` option: handing the file over to another owner, the socket, and misbehaving peers. The
//! conformance suite also runs through a peer.

#![cfg(unix)]
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic in a helper fails the test")]

use std::fs::File;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use kvdb_core::LeaseId;
use kvdb_core::backend::{Batch, KeyRange, Op, Scan};
use kvdb_core::prelude::*;
use kvdb_redb::{Durability, FACTORY, RedbBackend, RedbConfig, Sharing};
use kvdb_test_helpers::{open_handle, with};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

const PATIENCE: Duration = Duration::from_secs(60);

fn shared() -> Options {
    Options::new().set("shared", true).timeout(PATIENCE)
}

async fn open_with(path: &Path, options: Options) -> Result<Handle> {
    Handle::connect(&FACTORY, vec![path.to_str().unwrap().to_owned()], "", &options).await
}

async fn open(path: &Path) -> Handle {
    open_with(path, shared()).await.unwrap()
}

fn file() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.redb");
    (directory, path)
}

fn socket(path: &Path) -> PathBuf {
    path.with_file_name(format!(".kvdb-{}.sock", path.metadata().unwrap().ino()))
}

/// Connects as a peer does, with this file as its proof. Returns the stream if the owner admits it.
async fn knock(path: &Path, proof: Option<File>) -> Option<UnixStream> {
    let mut stream = UnixStream::connect(socket(path)).await.unwrap();
    prove(&stream, proof);
    frame(&mut stream).await.map(|_welcome| stream)
}

fn prove(stream: &UnixStream, proof: Option<File>) {
    let (mut space, files) =
        ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], Vec::from_iter(proof.iter().map(File::as_fd)));
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    rustix::net::sendmsg(stream, &[IoSlice::new(b"k")], &mut control, SendFlags::empty()).unwrap();
}

async fn frame(stream: &mut UnixStream) -> Option<Vec<u8>> {
    let mut frame = vec![0; stream.read_u32().await.ok()? as usize];
    stream.read_exact(&mut frame).await.unwrap();
    Some(frame)
}

async fn pass_on(from: &mut UnixStream, to: &mut UnixStream) {
    let frame = frame(from).await.unwrap();
    to.write_u32(frame.len().try_into().unwrap()).await.unwrap();
    to.write_all(&frame).await.unwrap();
}

fn writable(path: &Path) -> Option<File> {
    Some(File::options().read(true).write(true).open(path).unwrap())
}

#[tokio::test]
async fn a_file_is_shared_only_if_all_handles_ask_for_it() {
    let (directory, path) = file();
    let owner = open(&path).await;
    assert_eq!(open_with(&path, Options::new()).await.unwrap_err(), ErrorKind::AlreadyOpen);
    owner.close().await.unwrap();
    assert_eq!(directory.path().read_dir().unwrap().count(), 1, "the socket is left");
    let _alone = open_with(&path, Options::new()).await.unwrap();
    let error = open_with(&path, shared()).await.unwrap_err();
    assert!(error == ErrorKind::AlreadyOpen && error.to_string().contains("does not share it"), "{error}");
}

#[tokio::test]
async fn a_file_without_durability_is_not_shared() {
    let (_directory, path) = file();
    let unsynced = shared().set("durability", "none");
    assert_eq!(open_with(&path, unsynced.clone()).await.unwrap_err(), ErrorKind::InvalidConfig);
    let _alone = open_with(&path, unsynced.set("shared", "auto")).await.unwrap();
    assert!(!socket(&path).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_that_close_fail_no_call_and_apply_none_twice() {
    let (_directory, path) = file();
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..6 {
        let path = path.clone();
        writers.spawn(async move {
            for _ in 0..10 {
                let kv = open(&path).await;
                let puts = (0..5).map(|_| kv.put("a", "1").into_future());
                futures_util::future::try_join_all(puts).await.unwrap();
                kv.close().await.unwrap();
            }
        });
    }
    writers.join_all().await;
    assert_eq!(open(&path).await.get("a").await.unwrap().unwrap().version, Some(300));
}

#[tokio::test]
async fn a_write_is_ambiguous_if_the_owner_ends_before_its_reply() {
    let (directory, path) = file();
    let (owner, moved) = (open(&path).await, directory.path().join("moved"));
    // The name never is free, or the owner would take it again.
    std::fs::hard_link(socket(&path), &moved).unwrap();
    let listener = UnixListener::bind(directory.path().join("relay")).unwrap();
    std::fs::rename(directory.path().join("relay"), socket(&path)).unwrap();
    // Passes on the welcome and one call. Then it ends the connection in place of the reply, as a killed owner does.
    let relay = async {
        let (mut to_peer, mut to_owner) =
            (listener.accept().await.unwrap().0, UnixStream::connect(&moved).await.unwrap());
        to_peer.read_u8().await.unwrap();
        prove(&to_owner, writable(&path));
        pass_on(&mut to_owner, &mut to_peer).await;
        pass_on(&mut to_peer, &mut to_owner).await;
        frame(&mut to_owner).await.unwrap();
    };
    let write = async {
        let peer = (FACTORY.connect)(vec![path.to_str().unwrap().to_owned()], shared()).await.unwrap();
        let put = Op::Put { key: "a".into(), value: "1".into(), lease: None, previous: false };
        peer.commit(&Batch { guards: Vec::new(), ops: vec![put] }).await.unwrap_err()
    };
    let ((), error) = tokio::time::timeout(PATIENCE, async { tokio::join!(relay, write) }).await.unwrap();
    assert!(owner.get("a").await.unwrap().is_some());
    assert_eq!((error.kind(), error.retry()), (&ErrorKind::Unavailable, Retry::Ambiguous));
}

#[tokio::test]
async fn a_watch_and_a_list_go_on_at_the_next_owner() {
    let (_directory, path) = file();
    let (owner, other) = (open(&path).await, open(&path).await);
    for key in 0..20 {
        owner.put(&format!("d/{key:02}"), vec![0; 50_000]).await.unwrap();
    }
    let peer = (FACTORY.connect)(vec![path.to_str().unwrap().to_owned()], shared()).await.unwrap();
    let mut scan = Scan::default();
    (scan.page_bytes, scan.limit, scan.total) = (1, Some(15), true);
    let mut pages = peer.list(&KeyRange::prefix(b"d/"), &scan);
    let first = pages.next().await.unwrap().unwrap();
    let mut changes = other.watch_tree("d").await.unwrap();
    owner.close().await.unwrap();
    other.delete("d/10").await.unwrap();

    let rest: Vec<_> = pages.try_collect().await.unwrap();
    assert!(rest.iter().all(|page| (page.revision, page.count) == (first.revision, Some(20))));
    let keys: Vec<String> =
        [first].iter().chain(&rest).flat_map(|page| &page.entries).map(|entry| entry.key.to_string()).collect();
    assert_eq!(keys, (0..15).map(|key| format!("d/{key:02}")).collect::<Vec<_>>());
    assert!(matches!(changes.next().await, Some(Ok(Event::Delete(pair))) if pair.key == "d/10"));
}

/// Leaves a key with a lease that nobody keeps alive. This uses no handle, because a handle revokes its leases when it closes.
async fn put_under_a_dead_lease(path: &Path, key: &str, ttl: Duration) -> LeaseId {
    let peer = (FACTORY.connect)(vec![path.to_str().unwrap().to_owned()], shared()).await.unwrap();
    let (lease, _) = peer.grant(ttl).await.unwrap();
    let put = Op::Put { key: key.into(), value: "".into(), lease: Some(lease.clone()), previous: false };
    drop(peer.commit(&Batch { guards: Vec::new(), ops: vec![put] }).await.unwrap());
    peer.close().await.unwrap();
    lease
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs: redb; run: soak-timing"]
async fn take_overs_keep_a_living_lease_and_do_not_renew_a_dead_one() {
    let (_directory, path) = file();
    let (first, holder) = (open(&path).await, open(&path).await);
    let lock = holder.lock("job").await.unwrap();
    let (ttl, age) = (Duration::from_secs(600), Duration::from_secs(2));
    let aged = put_under_a_dead_lease(&path, "aged", ttl).await;
    tokio::time::sleep(age).await;
    // In each take-over only one peer is left, so that this peer must become the owner.
    first.close().await.unwrap();
    let remaining = holder.lease_info(&aged, Default::default()).await.unwrap().remaining;
    assert!(remaining < ttl - age / 2, "the take-over has renewed the lease to {remaining:?}");
    assert!(holder.get("aged").await.unwrap().is_some());
    holder.put("done", "").fenced_by(&lock).await.unwrap();
    lock.release().await.unwrap();

    let mut owner = holder;
    put_under_a_dead_lease(&path, "dead", Duration::from_secs(2)).await;
    let renewed_for_ever = async {
        while owner.get("dead").await.unwrap().is_some() {
            let peer = open(&path).await;
            std::mem::replace(&mut owner, peer).close().await.unwrap();
        }
    };
    tokio::time::timeout(PATIENCE, renewed_for_ever).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_hands_over_goes_on_as_a_peer_with_all_that_it_had() {
    let (_directory, path) = file();
    let (owner, peer) = (open(&path).await, open(&path).await);
    owner.put("d/a", "old").await.unwrap();
    let (lock, snapshot) = (owner.lock("job").await.unwrap(), owner.snapshot(&["d"]).await.unwrap());
    let mut changes = owner.watch_tree("d").await.unwrap();
    for round in ["1", "2", "3"] {
        // Each of them owns the file in turn, and a peer has nothing to hand over.
        owner.hand_over().await.unwrap();
        peer.put("d/a", round).await.unwrap();
        assert_eq!(changes.next().await.unwrap().unwrap().pair().unwrap().text(), Some(round));
        owner.hand_over().await.unwrap();
        peer.hand_over().await.unwrap();
        owner.put("done", round).fenced_by(&lock).await.unwrap();
    }
    assert_eq!(snapshot.get("d/a").await.unwrap().unwrap().text(), Some("old"));
}

#[tokio::test]
async fn the_file_is_free_after_a_hand_over() {
    let (_directory, path) = file();
    let kv = open(&path).await;
    kv.hand_over().await.unwrap();
    let alone = open_with(&path, Options::new()).await.unwrap();
    alone.put("a", "1").await.unwrap();
    // It does not share the file, so it keeps the file.
    alone.hand_over().await.unwrap();
    assert_eq!(open_with(&path, Options::new()).await.unwrap_err(), ErrorKind::AlreadyOpen);
    alone.close().await.unwrap();
    assert!(kv.get("a").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hand_overs_fail_no_call_and_apply_none_twice() {
    let (_directory, path) = file();
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..3 {
        let kv = open(&path).await;
        writers.spawn(async move {
            for _ in 0..3 {
                let puts = futures_util::future::try_join_all((0..10).map(|_| kv.put("a", "1").into_future()));
                let (puts, listed, handed) = tokio::join!(puts, kv.list(""), kv.hand_over());
                puts.and(listed).and(handed).unwrap();
            }
            kv
        });
    }
    assert_eq!(writers.join_all().await[0].get("a").await.unwrap().unwrap().version, Some(90));
}

#[tokio::test]
async fn an_owner_replaces_a_socket_that_was_removed() {
    let (directory, path) = file();
    let owner = open(&path).await;
    for round in ["1", "2"] {
        std::fs::remove_file(socket(&path)).unwrap();
        let peer = open(&path).await;
        peer.put("a", round).await.unwrap();
        peer.close().await.unwrap();
    }
    owner.close().await.unwrap();
    assert_eq!(directory.path().read_dir().unwrap().count(), 1, "a socket or a knock is left");
}

#[tokio::test]
async fn a_peer_never_takes_another_file_over() {
    let (_directory, path) = file();
    let (owner, peer) = (open(&path).await, open(&path).await);
    owner.close().await.unwrap();
    std::fs::remove_file(&path).unwrap();
    let _new = open(&path).await;
    assert_eq!(peer.put("a", "1").await.unwrap_err(), ErrorKind::StoreGone);
}

#[tokio::test]
async fn a_former_owner_never_takes_another_file_over() {
    let (_directory, path) = file();
    let kv = open(&path).await;
    kv.hand_over().await.unwrap();
    std::fs::remove_file(&path).unwrap();
    assert_eq!(kv.put("a", "1").await.unwrap_err(), ErrorKind::StoreGone);
}

#[tokio::test]
async fn a_long_path_a_link_and_a_stale_socket_work() {
    let directory = tempfile::tempdir().unwrap();
    let (deep, link) = (directory.path().join("d".repeat(200)), directory.path().join("link"));
    std::fs::create_dir(&deep).unwrap();
    std::os::unix::fs::symlink(deep.join("a.redb"), &link).unwrap();
    open_with(&link, Options::new()).await.unwrap().close().await.unwrap();
    File::create(socket(&deep.join("a.redb"))).unwrap();
    let (owner, peer) = (open(&link).await, open(&deep.join("a.redb")).await);
    peer.put("a", "1").await.unwrap();
    assert!(owner.get("a").await.unwrap().is_some());
}

#[tokio::test]
async fn without_a_place_for_the_socket_only_auto_opens_the_file() {
    let (_directory, path) = file();
    open(&path).await.close().await.unwrap();
    std::fs::create_dir(socket(&path)).unwrap();
    let error = open_with(&path, shared()).await.unwrap_err();
    assert!(error == ErrorKind::InvalidConfig && error.to_string().contains("needs a socket"), "{error}");
    open_with(&path, shared().set("shared", "auto")).await.unwrap().put("a", "1").await.unwrap();
}

#[tokio::test]
async fn only_a_descriptor_that_can_write_the_file_admits_a_peer() {
    let (directory, path) = file();
    let _owner = open(&path).await;
    assert_eq!(socket(&path).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let other = directory.path().join("other");
    File::create(&other).unwrap();
    for proof in [None, File::open(&path).ok(), writable(&other)] {
        assert!(knock(&path, proof).await.is_none());
    }
    assert!(knock(&path, writable(&path)).await.is_some());
}

#[tokio::test]
async fn peers_that_are_silent_broken_or_do_not_read_delay_nobody() {
    let (_directory, path) = file();
    let (owner, peer) = (open(&path).await, open(&path).await);
    peer.put("k", vec![0; 1 << 20]).await.unwrap();
    let _silent = UnixStream::connect(socket(&path)).await.unwrap();
    let mut broken = knock(&path, writable(&path)).await.unwrap();
    broken.write_all(b"\0\0\0\x02\xff\xff").await.unwrap();
    broken.read_to_end(&mut Vec::new()).await.unwrap();
    let mut deaf = knock(&path, writable(&path)).await.unwrap();
    // A hundred times: call 1 gets `k`.
    deaf.write_all(&b"\0\0\0\x07\0\x01\0\x01k\0\0".repeat(100)).await.unwrap();
    assert!(deaf.read_u32().await.unwrap() > 1 << 20);
    peer.put("a", "1").await.unwrap();
    owner.close().await.unwrap();
    peer.put("a", "2").await.unwrap();
}

/// Plays a peer of 75ab508, which knows one name of the socket and version 1. If this fails, restore both.
#[tokio::test]
async fn an_owner_serves_a_peer_of_75ab508() {
    let (directory, path) = file();
    let owner = open(&path).await;
    owner.put("k", "released").await.unwrap();
    let name = format!(".kvdb-{}.sock", path.metadata().unwrap().ino());
    let mut stream = UnixStream::connect(directory.path().join(name)).await.unwrap();
    prove(&stream, writable(&path));
    assert_eq!(frame(&mut stream).await.unwrap()[0], 1, "the version");
    // Call 1 gets `k`.
    stream.write_all(b"\0\0\0\x07\0\x01\0\x01k\0\0").await.unwrap();
    let reply = frame(&mut stream).await.unwrap();
    assert!(reply.starts_with(b"\0\x01\x02\x01\x01k\x08released"), "{reply:?}");
}

#[tokio::test]
async fn an_owner_of_another_version_is_named() {
    let (_directory, path) = file();
    let _owner = open_with(&path, Options::new()).await.unwrap();
    let mock = UnixListener::bind(socket(&path)).unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = mock.accept().await {
            let _ = (stream.read_u8().await, stream.write_all(b"\0\0\0\x01\x63").await);
        }
    });
    let error = open_with(&path, shared()).await.unwrap_err();
    assert!(error == ErrorKind::AlreadyOpen && error.to_string().contains("version 99"), "{error}");
}

#[tokio::test]
async fn a_peer_writes_a_backup_and_has_its_own_limit_for_values() {
    let (directory, path) = file();
    let _owner = open_with(&path, shared().set("max_value_bytes", 10)).await.unwrap();
    let (peer, copy) = (open(&path).await, directory.path().join("copy.redb"));
    peer.put("a", vec![7; 3 << 20]).await.unwrap();
    peer.backup(&copy).await.unwrap();
    assert_eq!(open(&copy).await.get("a").await.unwrap().unwrap().value, vec![7; 3 << 20]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_shrinks_the_file_under_its_peers_and_readers() {
    let (_directory, path) = file();
    let (owner, peer) = (open(&path).await, open(&path).await);
    for number in 0..8 {
        peer.put(&format!("old/{number}"), vec![1; 1_000_000]).await.unwrap();
    }
    peer.put("stays", vec![2; 1_000]).await.unwrap();
    let snapshot = owner.snapshot(&[]).await.unwrap();
    peer.delete_tree("old").await.unwrap();
    let last = peer.put("last", "1").await.unwrap().modified_index;
    peer.compact(last).await.unwrap();
    assert_eq!(snapshot.get("old/7").await.unwrap().unwrap().value, vec![1; 1_000_000]);
    drop(snapshot);

    let mut watch = peer.watch_tree("new").await.unwrap();
    let reader = owner.clone();
    let reads = tokio::spawn(async move {
        while reader.get("new/a").await.unwrap().is_none() {
            assert_eq!(reader.get("stays").await.unwrap().unwrap().value, vec![2; 1_000]);
            tokio::task::yield_now().await;
        }
    });
    peer.compact(last).await.unwrap();
    let length = path.metadata().unwrap().len();
    assert!(length < 2 << 20, "{length}");
    peer.put("new/a", "1").await.unwrap();
    reads.await.unwrap();
    watch.next().await.unwrap().unwrap();
    owner.close().await.unwrap();
    assert_eq!(peer.count("").await.unwrap(), 3);
}

#[tokio::test]
async fn a_file_with_much_data_shrinks_when_it_is_closed() {
    let (_directory, path) = file();
    let (kv, length) = (open(&path).await, || path.metadata().unwrap().len());
    for directory in ["old/a", "old/b", "stays"] {
        for number in 0..9 {
            kv.put(&format!("{directory}/{number}"), vec![1; 4_000_000]).await.unwrap();
        }
    }
    kv.delete_tree("old").await.unwrap();
    kv.compact(kv.put("last", "1").await.unwrap().modified_index).await.unwrap();
    assert!(length() > 100_000_000, "{}", length());
    kv.close().await.unwrap();
    assert!(length() < 60_000_000, "{}", length());
    assert_eq!(open(&path).await.get("stays/8").await.unwrap().unwrap().value, vec![1; 4_000_000]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_typed_config_shares_a_file_or_says_why_it_cannot() {
    let (_directory, path) = file();
    let config = with!(RedbConfig::default(), shared = Sharing::On, timeout = Duration::MAX);
    let owner = open_handle("redb", config.open(&path).await.unwrap(), "", &Options::new()).unwrap();
    let peer = open_handle("redb", config.open(&path).await.unwrap(), "", &Options::new()).unwrap();
    peer.put("a", "1").await.unwrap();
    assert_eq!(owner.get("a").await.unwrap().unwrap().value, "1");

    let error = RedbBackend::open(&path, config.clone()).await.unwrap_err();
    assert!(error == ErrorKind::InvalidConfig && error.message().contains("`RedbConfig::open`"), "{error}");
    let error = with!(config, durability = Durability::None).open(&path).await.unwrap_err();
    assert!(error == ErrorKind::InvalidConfig && error.message().contains("`durability=none`"), "{error}");
}
