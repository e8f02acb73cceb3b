//! Reads and caches the ACLs of znodes. A cached ACL is current as long as its znode has the same `czxid` and `aversion`.

use std::collections::HashMap;
use std::sync::Arc;

use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::Call;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::connection::login::grants_cdrw;
use crate::connection::wire::Session;
use crate::error::{Cause, explain};
use crate::znode::acl::{self, CDRW};
use crate::znode::{Acl, Stat, path};

/// The cache is emptied when it has this many znodes.
const CACHED: usize = 4_096;

/// The ACL of one znode.
#[derive(Debug)]
pub(crate) struct NodeAcl {
    pub(crate) path: String,
    stat: Stat,
    pub(crate) entries: Vec<Acl>,
    for_children: OnceCell<Arc<[Acl]>>,
}

/// The result of asking for a znode's ACL.
#[derive(Clone, Debug)]
pub(crate) enum Lookup {
    Known(Arc<NodeAcl>),
    Absent,
    /// The znode exists, but the user may not read its ACL.
    Hidden,
}

/// A handle's cache of ACLs. A missing directory has the entry of its nearest ancestor.
#[derive(Debug, Default)]
pub(crate) struct Acls(Mutex<HashMap<String, Arc<NodeAcl>>>);

impl NodeAcl {
    /// Returns the ACL that a client without a login gives to a znode below this one.
    pub(crate) async fn for_children(&self, client: &Session) -> Result<Arc<[Acl]>> {
        let failed = |cause| match cause {
            // The client may not create anything here, so its write fails too.
            Cause::NoAuth | Cause::InvalidAcl => explain(Call::Write, Cause::NoAuth),
            Cause::NoNode => Error::new(ErrorKind::Unavailable, "the servers have just removed the key's directory"),
            cause => explain(Call::Read, cause),
        };
        let choose = async || {
            let copied = acl::copy(&self.entries, None);
            for mut candidate in [copied.clone(), acl::for_creators(copied)] {
                if acl::of_anyone(&candidate) & CDRW == CDRW
                    || grants_cdrw(client, &self.path, &candidate).await.map_err(failed)?
                {
                    if self.entries.iter().any(acl::is_masked) {
                        acl::keep_repairable(&mut candidate);
                    }
                    return Ok(candidate.into());
                }
            }
            Err(explain(Call::Write, Cause::NoAuth))
        };
        self.for_children.get_or_try_init(choose).await.cloned()
    }
}

impl Acls {
    /// Reads a znode's ACL. The request is sent before the future is polled.
    pub(crate) fn read<'a>(
        &'a self,
        client: &Session,
        path: &'a str,
    ) -> impl Future<Output = Result<Lookup>> + use<'a> {
        let reply = client.get_acl(path);
        async move {
            let (entries, stat) = match reply.await {
                Ok(found) => found,
                Err(Cause::NoNode) => return Ok(Lookup::Absent),
                Err(Cause::NoAuth) => return Ok(Lookup::Hidden),
                Err(cause) => return Err(explain(Call::Read, cause)),
            };
            let read = || Arc::new(NodeAcl { path: path.to_owned(), stat, entries, for_children: OnceCell::new() });
            let known = self.cached(path, &stat).unwrap_or_else(read);
            self.remember(path, &known);
            Ok(Lookup::Known(known))
        }
    }

    /// Returns the ACL of a znode whose `Stat` has just been read.
    pub(crate) async fn current(&self, client: &Session, path: &str, stat: &Stat) -> Result<Lookup> {
        match self.cached(path, stat) {
            Some(known) => Ok(Lookup::Known(known)),
            None => self.read(client, path).await,
        }
    }

    /// Reads the ACL of a directory, or of its nearest existing ancestor.
    pub(crate) async fn nearest(&self, client: &Session, directory: &str) -> Result<Lookup> {
        let lookups: Vec<_> = path::upwards(directory).map(|path| self.read(client, path)).collect();
        for lookup in lookups {
            let lookup = lookup.await?;
            if let Lookup::Known(known) = &lookup {
                self.remember(directory, known);
            }
            if !matches!(lookup, Lookup::Absent) {
                return Ok(lookup);
            }
        }
        Ok(Lookup::Hidden)
    }

    fn cached(&self, path: &str, stat: &Stat) -> Option<Arc<NodeAcl>> {
        let is_current = |known: &&Arc<NodeAcl>| {
            known.path == path && known.stat.czxid == stat.czxid && known.stat.aversion == stat.aversion
        };
        self.0.lock().get(path).filter(is_current).cloned()
    }

    pub(crate) fn remember(&self, path: &str, known: &Arc<NodeAcl>) {
        let mut cache = self.0.lock();
        if cache.len() >= CACHED {
            cache.clear();
        }
        cache.insert(path.to_owned(), Arc::clone(known));
    }

    /// Returns the ACL that a directory had when it was last read. It may be outdated.
    pub(crate) fn last_known(&self, directory: &str) -> Option<Arc<NodeAcl>> {
        self.0.lock().get(directory).cloned()
    }
}
