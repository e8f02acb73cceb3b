//! Adds, promotes, moves and removes members.

use std::collections::BTreeMap;

use etcd_client::{Member, MemberAddOptions, ResponseHeader};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::{Error, ErrorKind, Result, Retry};

use super::address::{Address, is_at, peer_url, scheme_of};
use super::{is_refusal, read, unless, write};
use crate::connection::client::Client;
use crate::error::messages::{MEMBER_NOT_FOUND, NOT_A_LEARNER};

/// Peer URLs by name.
type PeerUrls = BTreeMap<String, Vec<String>>;

/// The scheme to use if no member has a peer URL yet.
const SCHEME: &str = "http";

pub(crate) async fn add(client: &Client, host: &str, port: u16, name: &str, learner: bool) -> Result<PeerUrls> {
    if name.is_empty() {
        return Err(Error::invalid("the member's name is empty"));
    }
    let members = now(client).await?.members;
    if members.iter().any(|member| member.name() == name) {
        return Err(Error::new(ErrorKind::AlreadyExists, "a member with this name exists already; remove it first"));
    }
    let scheme = members.iter().find_map(|member| scheme_of(member.peer_urls())).unwrap_or(SCHEME);
    let url = peer_url(scheme, host, port)?;
    let options = learner.then(|| MemberAddOptions::new().with_is_learner());
    // etcd hashes a member's address and the current second into its id, and refuses an id that was used before.
    let Some(added) = unless(MEMBER_NOT_FOUND, client.etcd.cluster_client().member_add([url], options).await)? else {
        let message = "a member with this address was removed less than a second ago; try again";
        return Err(Error::new(ErrorKind::Unavailable, message).with_retry(Retry::Safe));
    };
    let id = added.member().map(Member::id);
    Ok(peer_urls(added.member_list().iter().map(|member| {
        let name = if Some(member.id()) == id { name } else { member.name() };
        (member.id(), name, member.peer_urls().to_vec())
    })))
}

/// Promotes a learner to a voting member. Succeeds if the member already votes.
pub(crate) async fn promote(client: &Client, id: u64) -> Result<()> {
    unless(NOT_A_LEARNER, client.etcd.cluster_client().member_promote(id).await).map(drop)
}

pub(crate) async fn update(client: &Client, host: &str, port: u16, name: &str) -> Result<PeerUrls> {
    let members = now(client).await?.members;
    let mut named = members.iter().filter(|member| !name.is_empty() && member.name() == name);
    let Some(member) = named.next() else {
        return Err(Error::new(ErrorKind::MemberNotFound, format!("no member is called `{}`", name.escape_debug())));
    };
    if named.next().is_some() {
        return Err(several());
    }
    let url = peer_url(scheme_of(member.peer_urls()).unwrap_or(SCHEME), host, port)?;
    let updated = client.etcd.cluster_client().member_update(member.id(), [url]).await.map_err(write)?;
    Ok(peer_urls(updated.members().iter().map(|member| (member.id(), member.name(), member.peer_urls().to_vec()))))
}

pub(crate) async fn remove(client: &Client, name: &str, host: &str) -> Result<()> {
    let address = Address::parse(host)?;
    let view = now(client).await?;
    match chosen(&view.members, name, &address)? {
        Some(id) => leave(client, &view, id).await,
        None => Ok(()),
    }
}

/// Removes a member. Succeeds if the member does not exist.
pub(crate) async fn remove_by_id(client: &Client, id: u64) -> Result<()> {
    leave(client, &now(client).await?, id).await
}

/// Removes one of the members in `view`, and removes its client URLs from the client's endpoints. If no endpoint is left, the
/// client URLs of the other members become the endpoints.
///
/// The request goes to the members that stay. The member that leaves could stop before it replies, or never be informed
/// that it was removed.
async fn leave(client: &Client, view: &View, id: u64) -> Result<()> {
    let members = &view.members;
    let Some(leaving) = members.iter().find(|member| member.id() == id) else { return Ok(()) };
    let staying = members.iter().filter(|member| member.id() != id).flat_map(Member::client_urls);
    // The client adds its own scheme.
    let staying: Vec<String> =
        staying.map(|url| url.split_once("://").map_or(url.as_str(), |(_, place)| place).to_owned()).collect();
    let mut endpoints = client.router.endpoints();
    endpoints.retain(|endpoint| !leaving.client_urls().iter().any(|url| is_at(url, endpoint)));
    if endpoints.is_empty() {
        endpoints.clone_from(&staying);
    }
    if endpoints.is_empty() {
        endpoints = client.router.endpoints();
    }
    // Another cluster at one of these addresses would report the member as not found.
    let witness = first_view(client, endpoints.clone(), Some(view.cluster)).await?;
    if let Err(error) = client.alone(&witness.endpoint).await?.cluster_client().member_remove(id).await.map_err(write) {
        // The member may be gone all the same: the request can have reached it under another host name, or another client
        // can have removed it.
        let has_left = (error.retry() != Retry::Never || error == ErrorKind::MemberNotFound)
            && first_view(client, [&endpoints[..], &staying].concat(), Some(view.cluster))
                .await
                .is_ok_and(|view| view.members.iter().all(|member| member.id() != id));
        if !has_left {
            return Err(error);
        }
    }
    client.set_endpoints(&endpoints)
}

/// The members that one endpoint lists, after every membership change that has completed.
struct View {
    endpoint: String,
    cluster: u64,
    members: Vec<Member>,
}

async fn now(client: &Client) -> Result<View> {
    first_view(client, client.router.endpoints(), None).await
}

/// Queries all endpoints, and returns the first reply. If `cluster` is set, only a reply from that cluster counts.
async fn first_view(client: &Client, endpoints: Vec<String>, cluster: Option<u64>) -> Result<View> {
    let mut replies: FuturesUnordered<_> = endpoints.into_iter().map(|endpoint| view_of(client, endpoint)).collect();
    let mut failed = None;
    while let Some(reply) = replies.next().await {
        match reply {
            Ok(view) if cluster.is_some_and(|cluster| cluster != view.cluster) => {
                let message = format!(
                    "{} belongs to another cluster; connect to a member that stays, and check its --advertise-client-urls",
                    view.endpoint
                );
                failed.get_or_insert(Error::new(ErrorKind::InvalidConfig, message));
            }
            Err(error) if !is_refusal(&error) => failed = Some(error),
            reply => return reply,
        }
    }
    Err(failed.unwrap_or_else(|| Error::invalid("there is no endpoint to talk to")))
}

/// Returns the member list from `endpoint`. A linearizable read on the same connection first ensures that this member
/// is up to date.
async fn view_of(client: &Client, endpoint: String) -> Result<View> {
    let one = client.alone(&endpoint).await?;
    one.kv_client().get("\0", None).await.map_err(read)?;
    let list = one.cluster_client().member_list().await.map_err(read)?;
    Ok(View {
        endpoint,
        cluster: list.header().map_or(0, ResponseHeader::cluster_id),
        members: list.members().to_vec(),
    })
}

/// Finds the member to remove by name, using `address` to choose between members with the same name. If no name
/// matches, looks for an unnamed member at `address` (one that was added but has not started yet). Fails if the name
/// and the address belong to different members, because one of them must be mistyped.
fn chosen(members: &[Member], name: &str, address: &Address) -> Result<Option<u64>> {
    let at = |member: &&Member| member.peer_urls().iter().any(|url| address.is_of(url));
    let named: Vec<&Member> = members.iter().filter(|member| !name.is_empty() && member.name() == name).collect();
    let found: Vec<&Member> = match named.len() {
        0 => members.iter().filter(|member| member.name().is_empty()).filter(at).collect(),
        1 if !named.iter().any(at) && members.iter().any(|member| at(&member)) => {
            return Err(Error::invalid(
                "the name belongs to one member and the host to another; check both, or use the id",
            ));
        }
        1 => named,
        _ => named.into_iter().filter(at).collect(),
    };
    match *found.as_slice() {
        [] => Ok(None),
        [member] => Ok(Some(member.id())),
        _ => Err(several()),
    }
}

fn several() -> Error {
    Error::invalid("several members match; add the port, or use the id")
}

/// Returns the peer URLs in the form that a new member needs to start. A member that has not started yet has no name,
/// so its id is used.
fn peer_urls<'m>(members: impl Iterator<Item = (u64, &'m str, Vec<String>)>) -> PeerUrls {
    let mut all = PeerUrls::new();
    for (id, name, urls) in members {
        let free = !name.is_empty() && !all.contains_key(name);
        all.insert(if free { name.to_owned() } else { format!("{id:x}") }, urls);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, url: &str) -> Member {
        let text = str::to_owned;
        let mut member = etcd_client::proto::PbMember { id, name: text(name), ..Default::default() };
        member.peer_ur_ls = vec![text(url)];
        <&Member>::from(&member).clone()
    }

    fn removed(name: &str, host: &str) -> Result<Option<u64>> {
        let members = [
            member(1, "a", "http://10.0.0.1:2380"),
            member(2, "", "http://10.0.0.10:2380"),
            member(3, "", "http://10.0.0.3:2380"),
            member(4, "", "http://10.0.0.3:2381"),
            member(5, "twin", "http://10.0.0.5:2380"),
            member(6, "twin", "http://10.0.0.6:2380"),
        ];
        chosen(&members, name, &Address::parse(host)?)
    }

    #[test]
    fn the_member_to_remove_is_found_by_name_or_whole_address() {
        assert_eq!(removed("a", "10.0.0.1").unwrap(), Some(1));
        assert_eq!(removed("a", "10.9.9.9").unwrap(), Some(1), "the name is enough");
        assert_eq!(*removed("a", "10.0.0.5").unwrap_err().kind(), ErrorKind::InvalidArgument, "another member's host");
        assert_eq!(removed("b", "10.0.0.1").unwrap(), None, "10.0.0.1 is not 10.0.0.10, and a is not b");
        assert_eq!(removed("b", "10.0.0.10").unwrap(), Some(2));
        assert_eq!(removed("b", "10.0.0.3:2381").unwrap(), Some(4));
        assert_eq!(*removed("b", "10.0.0.3").unwrap_err().kind(), ErrorKind::InvalidArgument);
        assert_eq!(removed("twin", "10.0.0.6").unwrap(), Some(6));
        assert_eq!(removed("", "10.0.0.1").unwrap(), None);
    }

    #[test]
    fn members_without_a_name_do_not_hide_each_other() {
        let url = |host: &str| vec![format!("http://{host}:2380")];
        let all = [(0xa, "a", url("a")), (0xb, "", url("b")), (0xc, "", url("c")), (0xd, "a", url("d"))];
        let urls = peer_urls(all.into_iter());
        assert_eq!(urls.keys().collect::<Vec<_>>(), ["a", "b", "c", "d"]);
        assert_eq!(urls["d"], url("d"));
    }
}
