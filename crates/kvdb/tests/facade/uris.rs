//! Tests URI parsing. The `mem` scheme uses the default conventions, so it represents every store that has hosts.

use std::sync::Arc;

use kvdb::StoreUri;
use kvdb::backend::registry::{BackendFactory, Conventions, Registration, UriPath, UriScheme};
use kvdb::backend::{Backend, inventory};
use kvdb::prelude::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// A store that reports the options that it gets as an error.
#[allow(clippy::unwrap_used, reason = "a panic fails the test")]
static DATABASE: BackendFactory = BackendFactory {
    name: "MyBase",
    aliases: &[],
    api: "mybase",
    package: "mybase",
    capabilities: Capabilities::empty(),
    limits: || (kvdb::backends().iter().find(|backend| backend.name == "mem").unwrap().limits)(),
    connect: |_, options| Box::pin(async move { Err::<Arc<dyn Backend>, _>(Error::invalid(format!("{options:?}"))) }),
    version: |_, _| Box::pin(async { Ok(String::new()) }),
};

inventory::submit! { Registration(&DATABASE) }
inventory::submit! {
    Conventions::of(&DATABASE)
        .with_path(UriPath::Option("database"))
        .with_schemes(&[UriScheme::Flag { name: "mybases", option: "tls" }, UriScheme::Socket("mybase+unix")])
        .with_environment(|_, options, environment| Ok(options.set("package", environment.get("CARGO_PKG_NAME").unwrap_or("none"))))
}

#[allow(clippy::unwrap_used, reason = "a panic fails the test")]
fn parsed(text: &str) -> StoreUri {
    StoreUri::parse(text).unwrap()
}

#[cfg(feature = "redb")]
#[test]
fn a_file_is_named_by_a_path() {
    for (text, path) in [
        ("redb:dir/app.redb", "dir/app.redb"),
        ("file:/var/lib/app.redb", "/var/lib/app.redb"),
        ("redb:///var/lib/app.redb?domain=app", "/var/lib/app.redb"),
        ("redb:///a%20b%3F@.redb", "/a b?@.redb"),
    ] {
        assert!(parsed(text).is_file(), "{text}");
        assert_eq!(parsed(text).endpoints(), [path], "{text}");
    }
    assert!(StoreUri::parse("redb://dir/app.redb").unwrap_err().to_string().contains("a file has no host"));
}

#[test]
fn hosts_are_endpoints_and_the_path_is_the_domain() {
    let uri = parsed("mem+https://me:p%40ss@h1:2379,[::1]:2379/my/app?ca_file=%2Fetc%2Fca.pem");
    assert_eq!(uri.endpoints(), ["https://h1:2379", "https://[::1]:2379"]);
    let options = ["domain", "username", "password", "ca_file"].map(|name| uri.option(name));
    assert_eq!(options, ["my/app", "me", "p@ss", "/etc/ca.pem"].map(Some));
    assert_eq!(uri.describe(), "mem h1:2379,[::1]:2379");
    assert_eq!(parsed("mem://h1/").option("domain"), None);
    assert_eq!(parsed("mem://h1//registry").option("domain"), Some("/registry"));
    assert!(parsed("mem:").endpoints().is_empty());
}

#[test]
fn a_store_declares_that_its_path_is_a_database() {
    for (text, endpoints, database, domain) in [
        ("MyBase://me:pw@h:5432/shop?domain=app", &["h:5432"][..], Some("shop"), Some("app")),
        ("mybase://h1,h2/shop", &["h1", "h2"], Some("shop"), None),
        ("mybase:///shop", &[], Some("shop"), None),
        ("mybase://me@/shop", &[], Some("shop"), None),
        ("mybase://h", &["h"], None, None),
    ] {
        let uri = parsed(text);
        assert_eq!(uri.endpoints(), endpoints, "{text}");
        assert_eq!((uri.option("database"), uri.option("domain")), (database, domain), "{text}");
    }
}

#[tokio::test]
async fn the_environment_is_read_only_when_asked() {
    let options = async |uri| kvdb::connect(uri).await.unwrap_err().to_string();
    assert!(options("mybase://h").await.ends_with("{}"));
    assert!(options("mybase://h?read_env=false").await.ends_with("{}"));
    assert!(options("mybase://h?read_env=true").await.contains("{\"package\": "));
    assert!(options("mybase://h?read_env=yes").await.contains("true or false"));
}

#[test]
fn white_space_around_a_uri_and_the_case_of_its_scheme_do_not_count() {
    for text in ["mem://h/app\n", "mem://h/app\r\n", " MEM://h/app ", "\u{feff}Mem://h?domain=app\t"] {
        assert_eq!(parsed(text).reveal(), "mem://h/app", "{text:?}");
    }
    assert_eq!(parsed("mem://h/app%0A").option("domain"), Some("app\n"));
    assert_eq!(parsed("MEM+HTTPS://h").endpoints(), ["https://h"]);
}

#[test]
fn invalid_uris_are_refused() {
    for text in [
        "",
        "app.redb",
        "/var/lib/app.redb",
        ":x",
        "1:x",
        "mem:?x",
        "mem:%",
        "mem:%zz",
        "mem:%ff",
        "mem+https:x",
        "mem://h1,,h2/x",
        "mem:?domain=a&domain=b",
        "mem:?timeout=1s&timeout=2s",
        "mem://h/x?domain=y",
        "mem://me@h/?username=you",
        "mem://h:port/x",
    ] {
        let error = StoreUri::parse(text).unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::InvalidConfig, "{text}");
    }
    // The message repeats no part of a password that was not encoded.
    for text in [
        "mem://me:can/ary@h",
        "mem://me:c@can/ary@h",
        "mem://me:12/34@h:1",
        "mem://me:can?ary@h",
        "mem://me:ca/n?ary=@h/x",
    ] {
        let error = StoreUri::parse(text).unwrap_err();
        let text = format!("{error} {error:?}");
        assert!(text.contains("%2F") && !["can", "ary", "12", "34"].iter().any(|part| text.contains(part)), "{text}");
    }
    assert_eq!(parsed("mem://[::1]:2379,[::2]/a").endpoints(), ["[::1]:2379", "[::2]"]);
}

/// Joins up to `most` pieces that have a meaning in a URI.
fn noise(random: &mut StdRng, most: usize) -> String {
    const PIECES: &[&str] = &[
        "/", "//", ":", "@", "?", "&", "=", ",", "%", "%2F", "%0A", "%ff", "+", "#", "[", "]", " ", "\n", "h", "1",
        "ü", "domain=", "a=b",
    ];
    (0..random.random_range(0..=most)).filter_map(|_| PIECES.choose(random).copied()).collect()
}

#[test]
fn any_text_is_refused_or_is_written_back_with_the_same_meaning() {
    let (mut random, mut accepted) = (StdRng::seed_from_u64(28), 0);
    for _ in 0..20_000 {
        let scheme =
            ["mem:", "mem://", "mem+https://", "mybase:", "mybase://", "mybases://", "mybase+unix:", "mybase+unix://"];
        let scheme = scheme.choose(&mut random).unwrap();
        let text = format!("{scheme}{}", noise(&mut random, 7));
        let Ok(uri) = StoreUri::parse(&text) else { continue };
        accepted += 1;
        let value = noise(&mut random, 5);
        let uri = uri.set("x", &value);
        let again = StoreUri::parse(&uri.reveal()).unwrap_or_else(|error| panic!("{text:?}: {error}"));
        assert_eq!(again.endpoints(), uri.endpoints(), "{text:?}");
        for name in ["domain", "database", "username", "password", "tls", "a", "x"] {
            assert_eq!(again.option(name), uri.option(name), "{name} of {text:?}");
        }
    }
    assert!(accepted > 2_000, "{accepted}");
}

#[test]
fn no_message_shows_a_password_however_it_is_written() {
    let mut random = StdRng::seed_from_u64(28);
    for _ in 0..5_000 {
        let scheme = ["mem", "mybase", "mybase+unix", "https"].choose(&mut random).unwrap();
        // A `?` or `@` in a password can make a valid URI with another meaning.
        let mut part = || noise(&mut random, 3).replace(['?', '@'], "");
        let text = format!("{scheme}://me:{}canary{}@h:1/app?acl_token=canary", part(), part());
        let shown = match StoreUri::parse(&text) {
            Ok(uri) => format!("{uri} {uri:?} {} {}", uri.describe(), uri.clone().without_secrets().reveal()),
            Err(error) => format!("{error} {error:?}"),
        };
        assert!(!shown.contains("canary"), "{text:?}: {shown}");
    }
}

#[cfg(feature = "redis")]
#[test]
fn a_redis_url_is_read_as_its_clients_read_it() {
    for (text, endpoint, options) in [
        ("redis://h", "h", ""),
        ("redis://", "", ""),
        ("redis:///2", "", "db=2"),
        ("valkey://h:7000/?db=2", "h:7000", "db=2"),
        ("redis://:p%2Fw@h/2", "h", "db=2 username= password=p/w"),
        ("REDISS://me:pw@h", "h", "username=me password=pw tls=true"),
        ("valkeys://h/0?tls=true", "h", "db=0 tls=true"),
        ("rediss://", "", "tls=true"),
        ("unix:///run/redis@1.sock?db=2", "/run/redis@1.sock", "db=2"),
        ("unix:/run/r.sock", "/run/r.sock", ""),
        ("redis+unix://me:pw@/r.sock", "/r.sock", "username=me password=pw"),
        ("redis+socket://:pw@/r.sock", "/r.sock", "username= password=pw"),
        ("Valkey+Unix:///r.sock", "/r.sock", ""),
        ("redis+sentinel://h:26379", "sentinel://h:26379", ""),
    ] {
        for uri in [parsed(text), parsed(&parsed(text).reveal())] {
            let set = ["db", "username", "password", "tls"].map(|name| Some(format!("{name}={}", uri.option(name)?)));
            assert_eq!(set.into_iter().flatten().collect::<Vec<_>>().join(" "), options, "{text}");
            assert_eq!(uri.endpoints().join(","), endpoint, "{text}");
            assert_eq!(uri.conventions().factory.name, "redis", "{text}");
            assert!(!uri.is_file(), "{text}");
        }
    }
}

#[cfg(feature = "redis")]
#[test]
fn a_wrong_redis_url_is_refused_without_its_password() {
    for text in [
        "redis://canary/canary@h",
        "redis:///canary@h",
        "redis::canary@h",
        "rediss://canary@h?tls=false",
        "unix://:canary/canary@/r.sock",
        "unix://canary@h/r.sock",
        "unix://canary@",
        "unix:r.sock",
        "rediss+unix:///r.sock",
    ] {
        let error = StoreUri::parse(text).unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::InvalidConfig, "{text}");
        assert!(!format!("{error} {error:?}").contains("canary"), "{text}: {error}");
    }
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn a_scheme_with_tls_is_no_name_of_a_store() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for name in ["rediss", "valkeys"] {
        let error =
            kvdb::new(name, "", &[&server.local_addr().unwrap().to_string()], Options::new()).await.unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::UnknownBackend);
        assert!(error.to_string().contains("the name of that store is `redis`"), "{error}");
    }
}
