//! Checks that the options listed in each store's error message match its page in the manual, and that a misspelled
//! option gets a suggestion.

use std::collections::BTreeSet;

struct Store {
    page: &'static str,
    /// An unknown option ends the call before it connects.
    uri: &'static str,
    is_linked: bool,
    /// Slips of the hand, each with the option that it means.
    slips: &'static [&'static str],
}

const STORES: [Store; 7] = [
    Store { page: "memory", uri: "mem:", is_linked: cfg!(feature = "memory"), slips: &["kep keep"] },
    Store {
        page: "redb",
        uri: "redb:/nonexistent/a.redb",
        is_linked: cfg!(feature = "redb"),
        slips: &["share shared"],
    },
    Store {
        page: "etcd",
        uri: "etcd://127.0.0.1:1",
        is_linked: cfg!(feature = "etcd"),
        slips: &["passwordfile password_file", "user username", "CA-FILE ca_file"],
    },
    Store {
        page: "consul",
        uri: "consul://127.0.0.1:1",
        is_linked: cfg!(feature = "consul"),
        slips: &["token acl_token", "lockdelay lock_delay", "max_tx_ops max_txn_ops", "passwd password"],
    },
    Store {
        page: "zookeeper",
        uri: "zookeeper://127.0.0.1:1",
        is_linked: cfg!(feature = "zookeeper"),
        slips: &["auth_schema auth_scheme", "max_request_byte max_request_bytes"],
    },
    Store {
        page: "postgres",
        uri: "postgres://127.0.0.1:1/db",
        is_linked: cfg!(feature = "postgres"),
        slips: &["pasfile passfile", "sslrootcrt sslrootcert", "rewrite_table rewrite_tables", "hots host"],
    },
    Store {
        page: "redis",
        uri: "redis://127.0.0.1:1",
        is_linked: cfg!(feature = "redis"),
        slips: &["recovery recovery_delay", "ssl_ca_cert ssl_ca_certs"],
    },
];

fn page(name: &str) -> String {
    std::fs::read_to_string(format!("../../docs/{name}.md")).unwrap()
}

async fn refusal(store: &Store, option: &str) -> String {
    kvdb::connect(&format!("{}?{option}=1", store.uri)).await.unwrap_err().to_string()
}

/// Returns the names in the first column of the tables that have this heading, in the section about options.
fn in_tables(page: &str, heading: &str) -> BTreeSet<String> {
    let section = page.split("\n## Options\n").nth(1).unwrap().split("\n## ").next().unwrap();
    let tables = section.split("\n\n").filter(|table| table.starts_with(&format!("| {heading} |")));
    let cells = tables.flat_map(str::lines).filter_map(|row| row.split('|').nth(1));
    let names = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    names.map(|name| name.split('=').next().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn each_store_lists_the_options_of_its_page_and_no_others() {
    let common = page("stores");
    let mut faults = Vec::new();
    for store in STORES.iter().filter(|store| store.is_linked) {
        let error = refusal(store, "zzzzzz").await;
        let (before, list) = error.split_once("(this store takes: ").unwrap();
        assert!(!before.contains("did you mean"), "{error}");
        let listed: BTreeSet<_> = list.trim_end_matches(')').split(", ").map(str::to_owned).collect();

        let own = page(&format!("stores/{}", store.page));
        let mut documented = &in_tables(&own, "option") | &in_tables(&common, "option");
        if store.uri.contains("://") {
            let exceptions = own.split_once("apply, except").map_or("", |(_, rest)| rest.split("\n\n").next().unwrap());
            let shared = in_tables(&common, "option of a server").into_iter();
            documented.extend(shared.filter(|name| !exceptions.contains(&format!("`{name}`"))));
        } else if store.page == "redb" {
            documented.extend(in_tables(&page("stores/memory"), "option").into_iter().filter(|name| name != "keep"));
        }
        faults.extend(documented.difference(&listed).map(|name| format!("{} does not take `{name}`", store.page)));
        let is_in_text = |name: &str| own.contains(&format!("`{name}`")) || own.contains(&format!("`{name}="));
        let missing = listed.difference(&documented).filter(|name| !is_in_text(name));
        faults.extend(missing.map(|name| format!("the page {} lacks `{name}`", store.page)));
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[tokio::test]
async fn a_slip_suggests_the_option_wherever_it_is_read() {
    for store in STORES.iter().filter(|store| store.is_linked) {
        for slip in store.slips.iter().chain(&["domian domain", "readenv read_env", "bacth batch", "timout timeout"]) {
            let (typed, meant) = slip.split_once(' ').unwrap();
            let error = refusal(store, typed).await;
            assert!(error.contains(&format!("did you mean `{meant}`?")), "{error}");
        }
    }
}
