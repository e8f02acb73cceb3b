use clap::Args;

use crate::failure::Failure;
use crate::store::Context;

/// Show keys, locks and queues in the browser
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb ui
  kvdb --store etcd://h1/app ui --write

Prints the address of a web UI on this machine, and serves it until Ctrl-C. The address has a random token: keep it to yourself. \
The web UI watches the whole domain, so name a narrow one on a large store.")]
pub(crate) struct Ui {
    /// Allow the web UI to create, edit and delete keys, break locks, and retry or cancel jobs
    #[arg(long)]
    write: bool,
    /// The port on 127.0.0.1 [default: any free one]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
}

impl Ui {
    #[cfg(feature = "ui")]
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.outlasts_outages = true;
        if self.write {
            context.missing_file = crate::store::MissingFile::Create;
        }
        let title = crate::store::describe(context.uri());
        let failed = |error| Failure::Io(format!("cannot serve the web UI on port {}", self.port), error);
        let kv = context.kv().await?;
        let mut signals = crate::signals::Signals::listen()?;
        let page = kvdb_ui::Page::bind(kv, &title, self.port).await.map_err(failed)?.writable(self.write);
        context.out.print(|| serde_json::json!({ "url": page.url() }), || page.url())?;
        signals.end(async { page.serve().await.map_err(failed) }).await
    }

    #[cfg(not(feature = "ui"))]
    pub(super) async fn run(self, _: &Context) -> Result<(), Failure> {
        Err(Failure::Usage("this kvdb was built without the web UI: install it with `--features ui`".to_owned()))
    }
}
