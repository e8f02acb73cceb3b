//! Tests the portworx API's calls for cluster administration, settings and wrappers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvdb_core::backend::decorator::Decorator;
use kvdb_core::portworx::*;
use kvdb_core::{AdminReply, AdminRequest, Backend, CallOptions, Capabilities, ErrorKind, Retry, Secret};

use crate::harness::in_memory::{backend, open, store};

#[tokio::test]
async fn a_port_that_is_none_is_refused_before_anything_is_asked() {
    let kv = store();
    for port in ["", "0", "65536", "http", "-1"] {
        let error = kv.add_member("10.0.0.1", port, "node").await.unwrap_err();
        assert_eq!(*error.kind(), ErrIllegal, "{port}: {error}");
    }
}

/// A memory store that has users and members: it records each request and returns a reply of the same kind.
struct Administered {
    inner: Arc<dyn Backend>,
    asked: Mutex<Vec<AdminRequest>>,
}

impl fmt::Debug for Administered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Administered")
    }
}

impl Decorator for Administered {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities() | Capabilities::USERS | Capabilities::MEMBERS
    }
    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        self.asked.lock().unwrap().push(request.clone());
        if matches!(request, AdminRequest::Defragment { .. }) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(match request {
            AdminRequest::AddMember { .. } | AdminRequest::AddLearner { .. } | AdminRequest::UpdateMember { .. } => {
                AdminReply::PeerUrls(peers())
            }
            AdminRequest::ListMembers { .. } => AdminReply::Members(members()),
            AdminRequest::Endpoints => AdminReply::Endpoints(vec!["http://10.0.0.1:2379".to_owned()]),
            _ => AdminReply::Done,
        })
    }
}

/// Member 7 is healthy, 8 replies but has an alarm, and 9 is dead.
fn members() -> BTreeMap<u64, MemberInfo> {
    let member = |id| {
        let mut member = MemberInfo::default();
        member.client_urls = vec![format!("http://10.0.0.{id}:2379")];
        member.healthy = id == 7;
        member.latency = (id == 8).then_some(Duration::from_millis(1));
        (id, member)
    };
    [7, 8, 9].map(member).into()
}

#[tokio::test]
async fn a_dead_member_has_no_client_urls_only_with_compat() {
    let store = Arc::new(Administered { inner: backend(), asked: Mutex::default() });
    let plain = open(Arc::clone(&store) as Arc<dyn Backend>, &Options::new());
    assert_eq!(plain.list_members().await.unwrap(), members());

    let go = open(store, &Options::from_iter([("compat", "portworx")]));
    let mut expected = members();
    expected.get_mut(&9).unwrap().client_urls.clear();
    assert_eq!(go.list_members().await.unwrap(), expected);
}

fn peers() -> BTreeMap<String, Vec<String>> {
    BTreeMap::from([("node".to_owned(), vec!["http://10.0.0.1:2380".to_owned()])])
}

#[tokio::test]
async fn each_call_sends_its_own_request_to_the_store() {
    let store = Arc::new(Administered { inner: backend(), asked: Mutex::default() });
    let kv = open(Arc::clone(&store) as Arc<dyn Backend>, &Options::new());
    let text = |text: &str| text.to_owned();

    kv.add_user("me", "word").await.unwrap();
    kv.remove_user("me").await.unwrap();
    kv.grant_user_access("me", ReadWritePermission, "tree/").await.unwrap();
    kv.revoke_users_access("me", WritePermission, "tree/*").await.unwrap();
    assert_eq!(kv.add_member("10.0.0.1", PeerPort, "node").await.unwrap(), peers());
    assert_eq!(kv.add_learner("10.0.0.2", "2381", "node").await.unwrap(), peers());
    assert_eq!(kv.update_member("10.0.0.3", "2382", "node").await.unwrap(), peers());
    kv.promote_member(1).await.unwrap();
    kv.remove_member("node", "10.0.0.1").await.unwrap();
    kv.remove_member_by_id(2).await.unwrap();
    assert_eq!(kv.list_members().await.unwrap().into_keys().collect::<Vec<_>>(), [7, 8, 9]);
    kv.set_endpoints(&["http://10.0.0.1:2379", "http://10.0.0.2:2379"]).await.unwrap();
    assert_eq!(kv.get_endpoints().await.unwrap(), ["http://10.0.0.1:2379"]);
    kv.defragment("http://10.0.0.1:2379", 45).await.unwrap();

    let (tree, locks) = (text("app/tree/"), text("app/_kvdb/lock/tree/"));
    let grant =
        |subtree| AdminRequest::GrantUserAccess { name: text("me"), permission: PermissionType::ReadWrite, subtree };
    let revoke = |subtree| AdminRequest::RevokeUserAccess { name: text("me"), subtree };
    assert_eq!(
        *store.asked.lock().unwrap(),
        [
            AdminRequest::AddUser { name: text("me"), password: Secret::new("word") },
            AdminRequest::RemoveUser { name: text("me") },
            grant(tree.clone()),
            grant(locks.clone()),
            revoke(tree),
            revoke(locks),
            AdminRequest::AddMember { host: text("10.0.0.1"), port: 2380, name: text("node") },
            AdminRequest::AddLearner { host: text("10.0.0.2"), port: 2381, name: text("node") },
            AdminRequest::UpdateMember { host: text("10.0.0.3"), port: 2382, name: text("node") },
            AdminRequest::PromoteMember { id: 1 },
            AdminRequest::RemoveMember { name: text("node"), host: text("10.0.0.1") },
            AdminRequest::RemoveMemberById { id: 2 },
            // A quarter of the call's time, which is 10 seconds unless set.
            AdminRequest::ListMembers { within: Some(Duration::from_millis(2500)) },
            AdminRequest::SetEndpoints(vec![text("http://10.0.0.1:2379"), text("http://10.0.0.2:2379")]),
            AdminRequest::Endpoints,
            AdminRequest::Defragment { endpoint: text("http://10.0.0.1:2379"), timeout: Duration::from_secs(45) },
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_defragmentation_has_its_own_time_and_no_other() {
    let store = Arc::new(Administered { inner: backend(), asked: Mutex::default() });
    let kv = open(store as Arc<dyn Backend>, &Options::new().set("timeout", "10ms"));
    let mut options = CallOptions::default();
    options.timeout = Some(Duration::from_millis(10));
    let ask = |timeout| kv.admin_opts(AdminRequest::Defragment { endpoint: String::new(), timeout }, options.clone());
    ask(Duration::from_secs(45)).await.unwrap();
    // Zero is the default, and not no time at all.
    ask(Duration::ZERO).await.unwrap();
    let error = ask(Duration::from_millis(5)).await.unwrap_err();
    assert_eq!((error.kind(), error.retry()), (&ErrorKind::Timeout, Retry::Safe));
}

#[tokio::test]
async fn what_is_set_on_a_store_is_what_it_returns() {
    let kv = store();
    assert_eq!((kv.get_lock_hold_duration(), kv.get_lock_try_duration()), (Duration::ZERO, DefaultLockTryDuration));
    kv.set_lock_hold_duration(Duration::from_secs(5));
    assert_eq!(kv.get_lock_hold_duration(), Duration::from_secs(5));
    kv.set_lock_hold_duration(Duration::ZERO);
    assert_eq!((kv.get_lock_hold_duration(), kv.lock_hold_duration()), (Duration::ZERO, None));

    let (delivered, mut received) = tokio::sync::mpsc::unbounded_channel();
    let inside = kv.clone();
    kv.set_fatal_cb(Arc::new(move |error| {
        inside.set_fatal_cb(Arc::new(|_| {}));
        delivered.send(error.kind().clone()).unwrap();
    }));
    let lock = kv.lock_with_timeout("job", "me", Duration::ZERO, Duration::from_millis(10)).await.unwrap();
    assert_eq!(crate::harness::in_memory::next(&mut received).await, ErrLockHoldTimeoutTriggered);
    kv.unlock(&lock).await.unwrap();
}

#[tokio::test]
async fn a_wrapper_that_is_not_linked_is_an_error() {
    let kv = store();
    for error in [
        add_wrapper("Wrapper_Nothing", &kv, &Options::new()).unwrap_err(),
        remove_wrapper(Wrapper_None, &kv).unwrap_err(),
    ] {
        assert_eq!(*error.kind(), ErrorKind::UnknownWrapper, "{error}");
    }
}
