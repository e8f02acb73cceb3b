use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use clap::Args;
use kvdb::prelude::*;
use kvdb::recipes::PersistentLease;

use crate::failure::Failure;
use crate::job::{self, Grace, Job, JobOptions};
use crate::owned_key::{OwnedKeyOptions, held};
use crate::signals::Signals;
use crate::slashes::Subject;
use crate::store::{Context, MissingFile};
use crate::{key, outage};

/// Run a command while a key exists
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb temp workers/$HOSTNAME -- ./worker
  kvdb temp workers/$HOSTNAME --value 10.0.0.7:80 --ttl 5s -- ./worker
  kvdb temp workers/$HOSTNAME --force -- ./worker    take the key over

The key exists before the command starts, and is deleted when kvdb ends. If somebody deletes or overwrites it, it is \
written again. After a crash of kvdb it expires within its TTL, on Consul within twice the TTL.

If the key exists already, the command does not run: exit code 4. --force takes the key over. After a crash, the same \
command does not need --force: it waits until the old key has expired.

Exits with the code of the command. Signals reach the command as they would without kvdb; see `kvdb lock --help`. If kvdb itself \
is killed, the command gets TERM, and KILL 5 seconds later.")]
pub(crate) struct Temp {
    #[arg(value_parser = key::parse)]
    key: String,
    /// The value of the key
    #[arg(long, default_value = "1")]
    value: OsString,
    #[command(flatten)]
    owned: OwnedKeyOptions,
    #[command(flatten)]
    job: JobOptions,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Temp {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.coordinates = true;
        context.outlasts_outages = true;
        context.missing_file = MissingFile::Create;
        context.subject = Some(Subject::Key(self.key.clone()));
        let value = Bytes::from(self.value.into_vec());
        let mut variables = context.for_child();
        let kv = outage::open(context, Duration::MAX).await?;
        // Signals are caught only once the store is open. An earlier signal ends the process directly.
        let mut signals = Signals::for_job()?;
        let create = async {
            self.owned.report_wait(kv, &self.key).await;
            let lease = PersistentLease::new(kv, &self.key, value, self.owned.lease()).await?;
            lease.ready().await?;
            Ok(lease)
        };
        let lease = signals.interrupt(async { create.await.map_err(OwnedKeyOptions::explain) }).await?;
        variables.push(("KVDB_KEY", key::shown(lease.key()).into_owned()));
        let key = held(lease.states(), lease.key());
        let ended = Job::new(&self.command, &variables, self.job, Grace::SELF_HEALING).run(key, &mut signals).await;
        let closed = lease.close().await;
        let status = ended?;
        job::report_release("key", closed);
        job::exit_like(status)
    }
}
