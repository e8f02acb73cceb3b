//! Resolves an endpoint's host name, which can stand for several agents, as in Kubernetes. Each address is treated as a separate
//! agent, so failover works as it does with several endpoints. A *slot* is an agent's stable index among those addresses.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use kvdb_net::{Endpoint, Lookups};
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use rustls::ClientConfig;
use tokio::sync::{Notify, Semaphore};

use crate::connection::dial::ADDRESSES;
use crate::error::NewAddresses;

pub(crate) struct Host {
    pub(crate) endpoint: Endpoint,
    /// The base URL, such as `https://host:port`. Its host is the name that the certificate must match.
    pub(crate) base: String,
    pub(crate) tls: Option<ClientConfig>,
    pub(crate) slots: Mutex<Slots>,
    pub(crate) lookups: Arc<Lookups>,
    /// The lookups of the handle's other hosts.
    pub(crate) other_lookups: Vec<Arc<Lookups>>,
    /// Limits the lookups that continue after their request has found another connection.
    pub(crate) spare_lookups: Semaphore,
    /// Notified when a probe has found a better host.
    pub(crate) replaced: Notify,
}

/// A host's addresses, indexed by slot. An agent can have both an IPv4 and an IPv6 address, as `localhost` does.
#[derive(Default)]
pub(crate) struct Slots {
    v4: Vec<SocketAddr>,
    v6: Vec<SocketAddr>,
}

impl Slots {
    pub(crate) fn agents(&self) -> usize {
        self.v4.len().max(self.v6.len()).max(1)
    }

    /// Records a DNS result and returns the addresses for `slot`. An address keeps its slot regardless of the result's
    /// order, until it disappears and a new address replaces it.
    fn assign(&mut self, found: Vec<SocketAddr>, slot: usize) -> Vec<SocketAddr> {
        for address in &found {
            let family = if address.is_ipv4() { &mut self.v4 } else { &mut self.v6 };
            if !family.contains(address) {
                match family.iter_mut().find(|known| !found.contains(known)) {
                    Some(gone) => *gone = *address,
                    None => family.push(*address),
                }
            }
        }
        let is_own = |address: &SocketAddr| [self.v4.get(slot), self.v6.get(slot)].contains(&Some(address));
        if found.iter().any(is_own) { found.into_iter().filter(is_own).collect() } else { found }
    }
}

impl Host {
    pub(crate) fn is_name(&self) -> bool {
        self.endpoint.host.parse::<IpAddr>().is_err()
    }
}

/// One agent of a host. Resolves every name to the addresses of that agent.
#[derive(Clone)]
pub(crate) struct Slot {
    pub(crate) host: Arc<Host>,
    pub(crate) number: usize,
}

impl Resolve for Slot {
    fn resolve(&self, _name: Name) -> Resolving {
        let Self { host, number } = self.clone();
        Box::pin(async move {
            let found = match host.is_name() {
                true => ADDRESSES.try_with(Vec::clone)?,
                false => kvdb_net::resolve(&host.endpoint.host, host.endpoint.port).await?,
            };
            let mut slots = host.slots.lock();
            let agents = slots.agents();
            let own = slots.assign(found, number);
            // This error restarts the request, so that it can also use the new agents.
            if slots.agents() > agents {
                return Err(NewAddresses.into());
            }
            Ok(Box::new(own.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> Vec<SocketAddr> {
        text.split(' ').map(|ip| SocketAddr::new(ip.parse().unwrap(), 1)).collect()
    }

    struct Growing;

    impl Resolve for Growing {
        fn resolve(&self, _name: Name) -> Resolving {
            Box::pin(async { Err(NewAddresses.into()) })
        }
    }

    #[tokio::test]
    async fn new_addresses_are_recognized_through_the_http_client() {
        let builder = reqwest::Client::builder().no_proxy().dns_resolver(Arc::new(Growing));
        let client = crate::connection::http_client::with_tls(builder, None).unwrap().build().unwrap();
        let failed = client.put("http://localhost:1/").send().await.unwrap_err();
        let error = crate::error::unanswered(kvdb_net::Call::Write, failed);
        assert!(crate::error::has_new_addresses(&error) && error.retry() == kvdb_core::Retry::Safe, "{error:?}");
    }

    #[test]
    fn an_agent_keeps_its_address_while_others_come_and_go() {
        let mut slots = Slots::default();
        for (found, slot, own, agents) in [
            ("::1 127.0.0.1", 0, "::1 127.0.0.1", 1),
            ("127.0.0.2 127.0.0.1", 0, "127.0.0.1", 2),
            ("127.0.0.2", 0, "127.0.0.2", 2),
            ("127.0.0.2 127.0.0.3", 0, "127.0.0.3", 2),
            ("127.0.0.3 127.0.0.2", 1, "127.0.0.2", 2),
        ] {
            assert_eq!((slots.assign(addresses(found), slot), slots.agents()), (addresses(own), agents), "{found}");
        }
    }
}
