//! The namespace and the admin partition of Consul Enterprise.
//!
//! A transaction takes them [from each operation][1], not from its URL. An agent without namespace support ignores them
//! and writes to the default namespace (measured on 1.8.7), so the client first checks that each agent supports them.
//!
//! [1]: https://github.com/hashicorp/consul/blob/057ff9d91b8fe2a715d2a081fbf9f1b1eff5a0ac/agent/txn_endpoint.go

use kvdb_core::{ErrorKind, Result};
use kvdb_net::invalid;
use serde::Serialize;

use crate::error::{has_status, has_text};

/// The endpoint that adds a node to the catalog of a partition.
pub(crate) const REGISTER: &str = "/v1/catalog/register";

/// The partition and namespace. They are serialized into each transaction operation.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Scope {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) partition: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) namespace: String,
}

/// A request for the definition of a namespace or partition.
pub(crate) struct Definition<'a> {
    option: &'static str,
    name: &'a str,
    pub(crate) path: String,
}

impl Scope {
    pub(crate) fn options(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [("partition", &*self.partition), ("namespace", &*self.namespace)]
            .into_iter()
            .filter(|(_, name)| !name.is_empty())
    }

    /// Rejects the wildcard `*` and names that would need escaping in a URL.
    pub(crate) fn checked(self) -> Result<Self> {
        let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if let Some((option, _)) = self.options().find(|(_, name)| !is_name(name)) {
            return Err(invalid(format!("`{option}` is one name of letters, digits, `-` and `_`")));
        }
        Ok(self)
    }

    /// Returns whether a request needs the scope. Requests about the servers do not, because servers are in the default
    /// partition.
    pub(crate) fn applies_to(&self, path: &str) -> bool {
        self.options().next().is_some()
            && ["/v1/kv/", "/v1/txn", "/v1/session/", REGISTER].iter().any(|start| path.starts_with(start))
    }

    pub(crate) fn parameters(&self, path: &str) -> impl Iterator<Item = (&'static str, &str)> {
        let applies = self.applies_to(path);
        let parameter = |(option, name)| (if option == "namespace" { "ns" } else { option }, name);
        self.options().filter(move |_| applies).map(parameter)
    }

    pub(crate) fn definitions(&self) -> Vec<Definition<'_>> {
        let definition = |(option, name)| {
            let path = match option == "namespace" && !self.partition.is_empty() {
                true => format!("/v1/namespace/{name}?partition={}", self.partition),
                false => format!("/v1/{option}/{name}"),
            };
            Definition { option, name, path }
        };
        self.options().map(definition).collect()
    }
}

impl Definition<'_> {
    /// Returns an error unless the reply proves that the agent has the feature.
    pub(crate) fn check(&self, reply: Result<Option<serde_json::Value>>) -> Result<()> {
        match reply {
            Ok(Some(found)) if found.get("Name").is_some() => Ok(()),
            // A denial proves support, because only an agent that has the endpoint checks permissions for it.
            Err(error) if *error.kind() == ErrorKind::PermissionDenied && has_text(&error, "Permission denied") => {
                Ok(())
            }
            Err(error) if !has_status(&error, 404) => Err(error),
            _ => {
                let Self { option, name, .. } = self;
                Err(invalid(format!(
                    "the agent has no {option} `{name}` at /v1/{option}/: it must exist, and needs Consul Enterprise; \
                     otherwise remove `{option}`"
                )))
            }
        }
    }
}
