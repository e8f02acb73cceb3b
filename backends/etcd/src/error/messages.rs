//! Classifies etcd's error messages. The strings come from its `rpctypes` package and are the same from 3.4 to 3.6.

use std::time::Duration;

use kvdb_core::{ErrorKind, Revision};

use Effect::{NotDone, Refused, Unknown, Unreadable};
use kvdb_net::{Effect, Failure};

use crate::config::{BATCH_OPS, REQUEST_BYTES, TTL_MAX};

pub(crate) const USER_EXISTS: &str = "user name already exists";
pub(crate) const USER_NOT_FOUND: &str = "user name not found";
pub(crate) const ROLE_EXISTS: &str = "role name already exists";
pub(crate) const ROLE_NOT_FOUND: &str = "role name not found";
pub(crate) const NOT_GRANTED: &str = "permission is not granted to the role";
pub(crate) const MEMBER_NOT_FOUND: &str = "member not found";
pub(crate) const NOT_A_LEARNER: &str = "can only promote a learner member";
pub(crate) const LEARNER: &str = "rpc not supported for learner";
pub(crate) const AUTH_OFF: &str = "authentication is not enabled";
pub(crate) const WRONG_PASSWORD: &str = "authentication failed, invalid user ID or password";
const NO_TOKEN: &str = "user name is empty";
const INVALID_TOKEN: &str = "invalid auth token";
const OLD_TOKEN: &str = "revision of auth store is old";

/// Returns whether etcd rejected a call because its token was missing or invalid. A retry with a new token can succeed.
pub(crate) fn needs_token(message: &str) -> bool {
    matches!(text(message), NO_TOKEN | INVALID_TOKEN | OLD_TOKEN)
}

/// Returns whether etcd replied with this message.
pub(crate) fn is(error: &etcd_client::Error, message: &str) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if text(status.message()) == message)
}

/// Strips etcd's component prefixes from a message.
pub(crate) fn text(message: &str) -> &str {
    ["etcdserver: ", "mvcc: ", "auth: "].into_iter().fold(message, |message, part| message.trim_prefix(part))
}

pub(super) fn failure(message: &str) -> Option<Failure> {
    let message = text(message);
    outage(message).or_else(|| too_long(message)).or_else(|| refusal(message))
}

/// Classifies the errors that may pass, or that leave the outcome of a write unknown.
fn outage(message: &str) -> Option<Failure> {
    // tonic reports these errors when a gateway truncates a reply.
    let truncated =
        ["Missing response message", "Unexpected EOF decoding stream", "protocol error: missing grpc-status"];
    let (kind, effect, advice) = match message {
        // The rest of the message names one of several likely causes.
        _ if message.starts_with("request timed out") => (
            ErrorKind::NoQuorum,
            Unknown,
            "the members did not agree in time: check that most of them run and reach each other",
        ),
        _ if truncated.iter().any(|start| message.starts_with(start)) => {
            (ErrorKind::Unavailable, Unknown, "the reply is incomplete")
        }
        "no leader" => (
            ErrorKind::NoQuorum,
            NotDone,
            "the cluster has no leader: check that most of its members run and reach each other",
        ),
        "raft proposal dropped" => {
            (ErrorKind::NoQuorum, NotDone, "the cluster has no leader, or is changing it: try again")
        }
        "leader changed" => (ErrorKind::NoQuorum, Unknown, "the cluster changed its leader meanwhile: try again"),
        "server stopped" => (ErrorKind::Unavailable, Unknown, "the member is shutting down: try another one"),
        "too many requests" => {
            (ErrorKind::Unavailable, NotDone, "the member is overloaded: try again, with fewer concurrent calls")
        }
        "not capable" => (ErrorKind::Unavailable, NotDone, "the cluster does not know its version yet: try again"),
        LEARNER => (
            ErrorKind::Unavailable,
            NotDone,
            "the endpoint is a learner, which serves no such calls: name voting members as endpoints",
        ),
        // etcd applies a write that passes its first quota check and fails the second (`quotaApplierV3` in its `apply.go`).
        "database space exceeded" => (
            ErrorKind::StorageFull,
            Unreadable,
            "a member's database is over its quota (alarm NOSPACE): compact, defragment every member, then disarm the \
             alarm",
        ),
        OLD_TOKEN => (ErrorKind::Unavailable, NotDone, "users or roles were changed meanwhile: try again"),
        // etcd returns this for about 5 s after a member starts.
        "unhealthy cluster" => (ErrorKind::Unavailable, NotDone, "a member is down or has just connected: try again"),
        "can only promote a learner member which is in sync with leader" => {
            (ErrorKind::Unavailable, NotDone, "the learner is not in sync with the leader yet")
        }
        _ => return None,
    };
    Some(Failure::new(kind, effect, advice))
}

/// Classifies the errors with which etcd rejects a call without applying it, and would reject it again.
fn refusal(message: &str) -> Option<Failure> {
    let (kind, advice) = match message {
        // The cluster.
        "given member URLs are invalid" => {
            (ErrorKind::InvalidArgument, "a peer URL is written http://host:port or https://host:port")
        }
        "not leader" => (ErrorKind::InvalidArgument, "only the leader can do this: send it to its endpoint"),
        "bad leader transferee" => {
            (ErrorKind::InvalidArgument, "that member cannot lead: name a voting member that runs")
        }
        "corrupt cluster" => (
            ErrorKind::Corrupt,
            "members' data differ (alarm CORRUPT): find the wrong one with `etcdctl endpoint hashkv`, replace it, and \
             disarm the alarm",
        ),
        // Keys and leases.
        "request is too large" => (
            ErrorKind::TooLarge { limit: REQUEST_BYTES },
            "more bytes than the server's --max-request-bytes, 1.5 MiB unless set: set `max_request_bytes` to it",
        ),
        "too many operations in txn request" => (
            ErrorKind::TooLarge { limit: BATCH_OPS },
            "more operations than the server's --max-txn-ops, 128 unless set: set `max_txn_ops` to it",
        ),
        "duplicate key given in txn request" => {
            (ErrorKind::InvalidArgument, "a transaction writes each key at most once")
        }
        "key is not provided" => (ErrorKind::InvalidArgument, "the key is empty"),
        "value is provided" => (ErrorKind::InvalidArgument, "a put that keeps the value must not have one"),
        "lease is provided" => (ErrorKind::InvalidArgument, "a put that keeps the lease must not have one"),
        "key not found" => (ErrorKind::NotFound, "the put keeps a value or lease, but the key does not exist"),
        "required revision has been compacted" => (
            ErrorKind::Compacted { oldest: Revision::ZERO },
            "the revision is no longer in the history: read the present state and go on from there",
        ),
        "required revision is a future revision" => (
            ErrorKind::FutureRevision { current: Revision::ZERO },
            "the store has not reached that revision: it comes from another cluster, or from before a restore",
        ),
        "requested lease not found" | "lease not found" => {
            (ErrorKind::LeaseNotFound, "the lease has expired or was revoked: grant a new one")
        }
        "lease already exists" => (ErrorKind::AlreadyExists, "the id of the lease is taken: choose another one"),
        "too large lease TTL" => (
            ErrorKind::TtlNotSupported { min: Duration::from_secs(1), max: Some(TTL_MAX) },
            "no lease lives longer than 9,000,000,000 s",
        ),
        "ttl is 0" => (
            ErrorKind::TtlNotSupported { min: Duration::from_secs(1), max: Some(TTL_MAX) },
            "a lease lives for a second at least",
        ),
        // Authentication.
        WRONG_PASSWORD => (
            ErrorKind::Unauthenticated,
            "wrong user or password: check `username` and `password` (the command also takes them from ETCDCTL_USER)",
        ),
        NO_TOKEN => {
            (ErrorKind::Unauthenticated, "the store has users and none was given: set `username` and `password`")
        }
        INVALID_TOKEN => (ErrorKind::Unauthenticated, "the server accepts neither the old token nor a new one"),
        AUTH_OFF => (
            ErrorKind::InvalidConfig,
            "authentication is off in the store: remove `username` and `password`, or run `etcdctl auth enable`",
        ),
        "permission denied" => (ErrorKind::PermissionDenied, "the user's roles do not allow this: grant one that does"),
        "permission not given" => (ErrorKind::InvalidArgument, "the permission to grant is missing"),
        "role name is empty" => (ErrorKind::InvalidArgument, "the name of the role is empty"),
        "role is not granted to the user" => (ErrorKind::NotFound, "the user does not have that role"),
        "root user does not exist" => {
            (ErrorKind::InvalidArgument, "authentication needs a user `root`: add that user first")
        }
        "root user does not have root role" => (
            ErrorKind::InvalidArgument,
            "authentication needs a user `root` with the role `root`: grant the role first",
        ),
        // Changes to users and members.
        USER_EXISTS => (ErrorKind::AlreadyExists, "the user exists already"),
        USER_NOT_FOUND => (ErrorKind::NotFound, "there is no user of this name"),
        ROLE_EXISTS => (ErrorKind::AlreadyExists, "the role exists already"),
        ROLE_NOT_FOUND => (ErrorKind::NotFound, "there is no role of this name; adding the user makes it"),
        NOT_GRANTED => (ErrorKind::NotFound, "the role does not have this permission"),
        "invalid auth management" => {
            (ErrorKind::InvalidArgument, "with authentication on, `root` and its role cannot be removed")
        }
        MEMBER_NOT_FOUND => (ErrorKind::MemberNotFound, "there is no such member"),
        "member ID already exist" => (ErrorKind::AlreadyExists, "the member exists already"),
        "Peer URLs already exists" => (ErrorKind::AlreadyExists, "a member has this address already"),
        NOT_A_LEARNER => (ErrorKind::InvalidArgument, "the member votes already"),
        "re-configuration failed due to not enough started members" => {
            (ErrorKind::NoQuorum, "too few started members would be left; start or remove those that do not run first")
        }
        "too many learner members in cluster" => {
            (ErrorKind::InvalidArgument, "the cluster takes no more learners; promote or remove one first")
        }
        _ => return None,
    };
    Some(Failure::new(kind, Refused, advice))
}

/// Classifies gRPC's own message size errors, whose text ends with the limit.
fn too_long(message: &str) -> Option<Failure> {
    let number = |text: &str| {
        text.bytes().take_while(u8::is_ascii_digit).fold(0_usize, |number, digit| {
            number.saturating_mul(10).saturating_add(usize::from(digit.wrapping_sub(b'0')))
        })
    };
    if message.contains("received message larger than max") {
        let limit = message.rsplit_once("vs. ").map_or(REQUEST_BYTES, |(_, limit)| number(limit));
        let advice = format!("more bytes than the server takes in one request, {limit}");
        return Some(Failure::new(ErrorKind::TooLarge { limit }, Refused, advice));
    }
    // This is the client's own limit. The server has processed the request.
    if message.contains("decoded message length too large") {
        let limit = message.rsplit_once("limit is: ").map_or(0, |(_, limit)| number(limit));
        let advice = format!("the reply has more than {limit} bytes: request less in one call");
        return Some(Failure::new(ErrorKind::TooLarge { limit }, Unknown, advice));
    }
    None
}
