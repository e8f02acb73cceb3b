use clap::Args;
use kvdb::Retry;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;

use crate::demo;
use crate::failure::{Failure, error_json};
use crate::layout::wrap;
use crate::output::print_error;
use crate::store::{self, Context};

/// The characters that are escaped in the path of a store's URI.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'?');

/// Check what a store promises, on a new file or on --store
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb demo                          on a new temporary file
  kvdb --store mem: demo             in memory, which does not keep its keys
  kvdb --store redb:app.redb demo    on your store, below kvdb-demo/

Prints one line per promise. Promises that the store does not make are marked `absent`. All keys are deleted at the end. \
Exits with 0 if no promise was broken.")]
pub(crate) struct Demo {}

impl Demo {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let directory;
        let uri = if let Some(uri) = &context.store {
            uri.clone()
        } else {
            directory = tempfile::Builder::new()
                .prefix("kvdb-demo-")
                .tempdir()
                .map_err(|error| Failure::Io("cannot create a directory for the demo".to_owned(), error))?;
            let path = directory.path().join("demo.redb");
            format!("redb:{}", utf8_percent_encode(&path.to_string_lossy(), ESCAPED))
        };
        if !context.out.is_json() {
            context.out.line(&wrap(&format!("kvdb demo on {}", store::parse(&uri)?), 2))?;
        }
        let options = context.options(&uri)?;
        let open = || kvdb::connect_with(&uri, options.clone());
        let report = demo::run(open, &mut |line| {
            context.out.print(
                || json!({ "promise": line.promise, "outcome": line.verdict.name(), "proof": line.proof }),
                || wrap(&line.to_string(), line.to_string().len() - line.proof.len()),
            )
        })
        .await?;
        let code = report.exit_code();
        if !context.out.is_json() {
            context.out.line(&wrap(&report.summary(), 2))?;
        } else if code != 0 {
            print_error(&error_json("Demo", &report.summary(), None, Retry::Never).to_string());
        }
        if code == 0 { Ok(()) } else { Err(Failure::Exit(code)) }
    }
}
