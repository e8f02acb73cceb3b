use std::io::{BufRead as _, IsTerminal as _};

use clap::Args;
use kvdb::prelude::*;
use kvdb::txn::Span;
use kvdb::{CallOptions, Txn as Transaction};
use serde_json::{Value, json};

use crate::child::Fenced;
use crate::failure::Failure;
use crate::output::{self, Output, print_error};
use crate::store::{Context, MissingFile, require_domain};
use crate::{input, key};

mod form;
mod text;

use form::{Form, Part};

/// Run a transaction from stdin: if, then, else
#[derive(Debug, Args)]
#[command(after_help = r#"
The input has three parts, separated by empty lines: conditions, the operations if all of them hold, and the operations if not. It is the form that `etcdctl txn` reads.

  kvdb txn <<'END'
  value("config/greeting") = "hello"
  create("config/lock") = "0"

  put config/greeting "good day"
  get config/greeting

  get config/greeting
  END

Conditions compare value(KEY), mod(KEY), create(KEY), ver(KEY) or lease(KEY) by =, !=, < or > with a text in quotes.
Revisions and versions of a key that does not exist are 0; a condition on its value never holds.

Operations are put KEY VALUE [--ttl DURATION | --lease ID], get KEY and del KEY. Except on Consul and ZooKeeper, get and del also take TEXT --prefix, KEY --from-key, or a range KEY END without its end. Parts can be empty, and the last ones left out. A string with whitespace needs quotes: "\n \t \" \\ \x00 \u00fc are escapes", 'no escapes'.
Other flags of etcdctl, such as --ignore-value, are an error. To use one as a key or a value, put it in quotes.

Examples:
  printf 'mod("a") = "12"\n\nput a 2\n' | kvdb txn    one conditional write
  printf '\nput a 1\nput b 2\n' | kvdb txn            two writes, both or none
  kvdb txn --json < steps.txt

Prints SUCCESS or FAILURE for the part that ran, then each result: OK, a key and its value, or the number of deleted keys. Exits with 0 in both cases."#)]
pub(crate) struct Txn {
    #[command(flatten)]
    fenced: Fenced,
    /// Allow deleting all keys of a server without a domain
    #[arg(long)]
    whole_store: bool,
}

/// The maximum input size: enough for the largest batch that a store accepts, with every byte escaped.
const MOST_BYTES: usize = 128 << 20;

impl Txn {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.missing_file = MissingFile::Create;
        let fence = self.fenced.fence()?;
        // Read the input before opening the store, so that a file store is not locked while the user types.
        let mut txn = if std::io::stdin().is_terminal() { ask() } else { read() }?;
        txn.fence = fence;
        if txn.then.iter().chain(&txn.otherwise).any(deletes_from_empty_key) {
            let message = r#"`del` has an empty key, as after an unset variable; name the keys, or select all with `del "\x00" --from-key`"#;
            return Err(Failure::Usage(message.to_owned()));
        }
        let then = txn.then.clone();
        let otherwise = txn.otherwise.clone();
        let kv = context.kv().await?;
        if !self.whole_store && then.iter().chain(&otherwise).any(deletes_everything) {
            require_domain(kv)?;
        }
        let reply = kv.txn_opts(txn, CallOptions::default()).await?;
        print(&reply, if reply.succeeded { &then } else { &otherwise }, context.out)
    }
}

fn deletes_from_empty_key(op: &TxnOp) -> bool {
    matches!(op, TxnOp::DeleteAll(_)) && op.key().is_empty()
}

fn deletes_everything(op: &TxnOp) -> bool {
    // "All keys" has many spellings, such as from `\x00` or up to `\xff`.
    let TxnOp::DeleteAll(Span::Range(start, end)) = op else { return false };
    start.as_str() <= "0" && end.as_deref().is_none_or(|end| end >= "z")
}

fn cannot_read(error: std::io::Error) -> Failure {
    Failure::Io("cannot read stdin".to_owned(), error)
}

fn wrong_syntax(problem: String) -> Failure {
    Failure::Usage(problem + "; for the syntax, see `kvdb txn --help`")
}

/// Reads the whole form from a file or a pipe.
fn read() -> Result<Transaction, Failure> {
    let too_long =
        || Failure::Usage(format!("the input has more than {} MiB, the limit of a transaction", MOST_BYTES >> 20));
    let bytes = input::read_at_most(std::io::stdin().lock(), MOST_BYTES).map_err(cannot_read)?.ok_or_else(too_long)?;
    let mut form = Form::default();
    kvdb::internal::text::decode(&bytes)
        .map_err(|error| error.to_string())
        .and_then(|text| text.lines().try_for_each(|line| form.line(line.as_bytes())))
        .map_err(wrong_syntax)?;
    Ok(form.txn)
}

/// Asks for each part at a terminal, and returns after the last one.
fn ask() -> Result<Transaction, Failure> {
    let mut form = Form::default();
    print_error(form.prompt());
    for line in std::io::stdin().lock().split(b'\n') {
        let part = form.part;
        form.line(&line.map_err(cannot_read)?).map_err(wrong_syntax)?;
        if form.part == Part::End {
            break;
        }
        if part != form.part {
            print_error(form.prompt());
        }
    }
    Ok(form.txn)
}

fn print(reply: &TxnReply, operations: &[TxnOp], out: Output) -> Result<(), Failure> {
    if out.is_json() {
        let results: Vec<Value> = operations.iter().zip(&reply.results).map(result_json).collect();
        let json = json!({ "succeeded": reply.succeeded, "revision": reply.revision, "results": results });
        return out.line(&json.to_string());
    }
    let branch = if reply.succeeded { "SUCCESS" } else { "FAILURE" };
    let results = reply.results.iter().map(|result| match result {
        TxnResult::Put(_) => "OK".to_owned(),
        TxnResult::Deleted(pair) => u8::from(pair.is_some()).to_string(),
        TxnResult::DeletedAll(count) => count.to_string(),
        TxnResult::Get(Some(pair)) => lines(pair),
        TxnResult::List(pairs) if !pairs.is_empty() => pairs.iter().map(lines).collect::<Vec<_>>().join("\n"),
        _ => "(absent)".to_owned(),
    });
    let mut parts = vec![branch.to_owned()];
    parts.extend(results);
    out.line(&parts.join("\n\n"))
}

fn lines(pair: &KvPair) -> String {
    format!("{}\n{}", key::shown(&pair.key), output::inline(&pair.value))
}

fn result_json((op, result): (&TxnOp, &TxnResult)) -> Value {
    let name = match result {
        TxnResult::DeletedAll(count) => return json!({ "op": "del", "key": key::shown(op.key()), "deleted": count }),
        TxnResult::List(pairs) => {
            let pairs: Vec<Value> = pairs.iter().map(output::pair_json).collect();
            return json!({ "op": "get", "key": key::shown(op.key()), "pairs": pairs });
        }
        TxnResult::Put(_) => "put",
        TxnResult::Deleted(_) => "del",
        _ => "get",
    };
    json!({ "op": name, "key": key::shown(op.key()), "pair": result.pair().map(output::pair_json) })
}
