//! Tests which keys are valid, and that slashes, control characters and non-UTF-8 bytes in keys are preserved.

use std::sync::PoisonError;

use kvdb_core::{Batch, Bytes, ErrorKind, Handle, Key, Kvdb, KvdbExt, Op, Options, Target, key_text};

use crate::decorate::{Call, Faulty};
use crate::help::{expect_error, expect_kind, next_pair};
use crate::verbs::{KEY_VERBS, LOCK_VERBS, PREFIX_VERBS, with_key, with_lock_name, with_prefix};
use crate::{Ctx, Failure, Proof, ensure, ensure_eq};

/// Keys that would be equal if slashes were normalized, and some that only have slashes.
const SPELLINGS: &[&str] = &["svc/web", "/svc/web", "svc//web", "svc/web/", "//svc//web//", "svc", "svc/", "/", "//"];

pub(super) async fn slashes_are_kept(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let mut watch = kv.watch_tree("").await?;
    for key in SPELLINGS {
        ensure_eq!(kv.create(key, *key).await?.key, *key, "create {key:?}");
        ensure_eq!(next_pair(&mut watch).await?.key, *key, "the event of {key:?}");
    }
    let mut sorted = SPELLINGS.to_vec();
    sorted.sort_unstable();
    ensure_eq!(kv.list("").names().await?, sorted);
    for (gone, key) in SPELLINGS.iter().enumerate() {
        let mut watch = kv.watch_key(key).await?;
        ensure_eq!(kv.get(key).await?.map(|pair| pair.value), Some((*key).into()), "get {key:?}");
        kv.put(key, "2").if_value(*key).await?;
        ensure_eq!(next_pair(&mut watch).await?.key, *key, "the event of {key:?}");
        let pair = kv.put_value(key, &5).await?;
        ensure_eq!(kv.get_value::<u32>(key).await?, Some(5), "get_value {key:?}");
        let pair = kv.compare_and_set(&pair, kvdb_core::KvFlags::MODIFIED_INDEX, None).await?;
        ensure_eq!(kv.update(key, "3").await?.key, *key);
        expect_kind(kv.delete(key).if_unchanged(&pair).await, &ErrorKind::Modified)?;
        ensure_eq!(kv.delete(key).await?.key, *key);
        for other in &SPELLINGS[gone + 1..] {
            let found = kv.get(other).await?;
            ensure_eq!(found.map(|pair| pair.value), Some((*other).into()), "{other:?} after the deletion of {key:?}");
        }
    }
    ensure_eq!(kv.count("").await?, 0);
    Ok(())
}

pub(super) async fn lock_names_too(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let mut held = Vec::new();
    for name in SPELLINGS {
        held.push(kv.try_lock(name).id(*name).await?);
    }
    for (name, lock) in SPELLINGS.iter().zip(held) {
        ensure_eq!(kv.lock_holder(name).await?.map(|holder| holder.id).as_deref(), Some(*name));
        expect_error(kv.try_lock(name).await, "LockTimeout", |kind| matches!(kind, ErrorKind::LockTimeout { .. }))?;
        lock.release().await?;
    }
    ensure_eq!(kv.count("").await?, 0, "locks are keys");
    Ok(())
}

pub(super) async fn relative_to_the_domain(ctx: Ctx) -> Proof {
    for domain in [ctx.domain().to_owned(), format!("{}/b", ctx.domain()), format!("{}/b/c/d", ctx.domain())] {
        let kv = ctx.open_in(&domain).await?;
        ensure_eq!(kv.info().domain, domain);
        let mut watch = kv.watch_tree("").await?;
        ensure_eq!(kv.put("x/y", "1").await?.key, "x/y");
        ensure_eq!(next_pair(&mut watch).await?.key, "x/y", "event in {domain:?}");
        ensure_eq!(kv.get("x/y").await?.map(|pair| pair.key), Some("x/y".to_owned()));
        let keys: Vec<String> = kv.list("x").await?.into_iter().map(|pair| pair.key).collect();
        ensure_eq!(keys, ["x/y"], "list in {domain:?}");
        ensure_eq!(kv.list("x").names().await?, ["x/y"]);
        let refused = expect_kind(kv.create("x/y", "2").await, &ErrorKind::AlreadyExists)?;
        ensure_eq!(refused.key(), Some("x/y"), "the key of an error in {domain:?}");
        // The store has the key in its domain, and nowhere else.
        let top = ctx.open().await?;
        let rest = domain.strip_prefix(&format!("{}/", ctx.domain()));
        let key = rest.map_or("x/y".to_owned(), |rest| format!("{rest}/x/y"));
        ensure!(top.get(&key).await?.is_some(), "{domain:?} does not hold x/y");
        ensure_eq!(kv.delete("x/y").await?.key, "x/y");
    }
    Ok(())
}

/// A key that escapes the two bytes of `ä`. It is invalid, because the canonical spelling is `ä` itself.
const NOT_CANONICAL: &str = "a/\u{10eec3}\u{10eea4}";

pub(super) async fn no_keys(ctx: Ctx) -> Proof {
    let recorder = Faulty::recording(ctx.backend().await?);
    let calls = recorder.calls();
    let kv = ctx.open_over(Options::new(), |_| recorder).await?;
    for key in ["", NOT_CANONICAL] {
        for verb in KEY_VERBS {
            let error = expect_kind(with_key(&kv, verb, key, "1".into()).await, &ErrorKind::InvalidArgument);
            error.map_err(|failure| Failure::new(format_args!("{verb} {key:?}: {failure}")))?;
        }
    }
    for verb in PREFIX_VERBS {
        expect_kind(with_prefix(&kv, verb, NOT_CANONICAL).await, &ErrorKind::InvalidArgument)
            .map_err(|failure| Failure::new(format_args!("{verb}: {failure}")))?;
    }
    for verb in LOCK_VERBS {
        expect_kind(with_lock_name(&kv, verb, "").await, &ErrorKind::InvalidArgument)
            .map_err(|failure| Failure::new(format_args!("{verb}: {failure}")))?;
    }
    let sent: Vec<Call> = calls.lock().unwrap_or_else(PoisonError::into_inner).clone();
    ensure!(sent.is_empty(), "calls that should be refused reached the store: {sent:?}");
    Ok(())
}

/// Reads, writes, watches and deletes every key of the domain by the name that a list returns.
async fn by_its_listed_name(kv: &Handle) -> Proof {
    let mut watch = kv.watch_tree("").await?;
    for name in kv.list("").names().await? {
        let pair = kv.get(&name).await?.ok_or_else(|| Failure::new(format_args!("{name:?} is listed and absent")))?;
        ensure_eq!(pair.key, name);
        ensure_eq!(kv.put(&name, "new").if_unchanged(&pair).await?.key, name);
        ensure_eq!(next_pair(&mut watch).await?.key, name, "the event of a put");
        ensure_eq!(kv.delete(&name).await?.value, "new");
        ensure_eq!(next_pair(&mut watch).await?.key, name, "the event of a deletion");
    }
    ensure_eq!(kv.count("").await?, 0, "keys that are left");
    Ok(())
}

pub(super) async fn control_characters(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let mut keys: Vec<String> =
        ('\0'..='\u{1f}').chain('\u{7f}'..='\u{9f}').map(|control| format!("a{control}/{control}b")).collect();
    for key in &keys {
        ensure_eq!(kv.create(key, "1").await?.key, *key);
    }
    keys.sort_unstable();
    ensure_eq!(kv.list("").names().await?, keys);
    by_its_listed_name(&kv).await
}

pub(super) async fn other_bytes(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let store = ctx.backend().await?;
    let mut keys: Vec<&[u8]> = vec![
        b"caf\xe9/menu",
        b"\xff",
        b"\x80",
        b"a/\xc3/\xa4",
        b"a/\xc3\xa4",
        b"\xed\xa0\x80",
        b"\xf4\x8e\xba\x80",
        b"\xf4\x8e\xbb\x83\xf4\x8e\xba\xa4",
        b"\xf4\x8f\xbf\xbf",
        b"\0\xfe\n",
    ];
    for key in &keys {
        let absolute = Key::new([ctx.absolute("").as_bytes(), key].concat());
        let op = Op::Put { key: absolute, value: Bytes::copy_from_slice(key), lease: None, previous: false };
        store.commit(&Batch { guards: Vec::new(), ops: vec![op] }).await?;
    }
    keys.sort_unstable();
    let pairs = kv.list("").await?;
    ensure_eq!(pairs.iter().map(|pair| &pair.value[..]).collect::<Vec<_>>(), keys, "sorted by their bytes");
    for pair in &pairs {
        ensure_eq!(&*key_text::to_bytes(&pair.key)?, &pair.value[..], "{}", key_text::escape(&pair.key));
        ensure_eq!(key_text::unescape(&key_text::escape(&pair.key)), pair.key);
    }
    ensure_eq!(kv.list("a").names().await?.len(), 2);
    ensure_eq!(kv.keys("").await?.len(), keys.len() - 1, "two of them lie below a/");
    by_its_listed_name(&kv).await
}

pub(super) async fn all_text(ctx: Ctx) -> Proof {
    const TEXTS: &[&str] = &[
        " ",
        "a b",
        " a",
        "a ",
        "ä",
        "e\u{301}",
        "\u{e9}",
        "日本語",
        "🦀",
        "%",
        "%2F",
        "%00",
        "a%2fb",
        "a=b",
        "a=",
        "=",
        "a+b",
        ".",
        "..",
        "...",
        "....",
        ".a",
        "a.",
        "..a",
        "a..",
        "?q=1&x=2",
        "#x",
        "\\",
        "a\\b",
        "\"",
        "'",
        "`",
        "~",
        "*",
        "[a]",
        "{a}",
        "<a>",
        "|",
        "^",
        "$HOME",
        "\u{a0}",
        "\u{200b}",
        "\u{200d}",
        "\u{202e}x",
        "\u{feff}",
        "\u{fffd}",
        "\u{ffff}",
        "\u{10ffff}",
        "\u{d7ff}",
        "\u{e000}",
        "_kvd",
        "_kvdbx",
        "x_kvdb",
        "kvdb",
        "_KVDB",
        "_",
        "A",
        "a",
        "\u{130}",
        "ß",
        "SS",
        "x:y",
        "x,y",
        "x;y",
        "x@y",
        "-",
        "--",
        "0",
        "-1",
        "zookeeper",
        "null",
        "\0",
        "a\nb",
        "\u{7f}",
        "\u{85}",
        "\\x41",
    ];
    let kv = ctx.open().await?;
    let mut keys: Vec<String> = TEXTS.iter().map(|text| (*text).to_owned()).collect();
    keys.extend(TEXTS.iter().map(|text| format!("under/{text}/leaf")));
    let mut watch = kv.watch_tree("").await?;
    for (at, key) in keys.iter().enumerate() {
        let made = kv.create(key, at.to_string()).await?;
        ensure_eq!(made.key, *key, "the key of what was written");
        let event = next_pair(&mut watch).await?;
        ensure_eq!(event.key, *key, "the key of the event");
    }
    for (at, key) in keys.iter().enumerate() {
        let found = kv.get(key).await?.ok_or_else(|| Failure::new(format_args!("{key:?} is absent")))?;
        ensure_eq!(found.key, *key);
        ensure_eq!(found.text(), Some(at.to_string().as_str()), "the value of {key:?}");
    }
    let listed: Vec<String> = kv.list("").await?.into_iter().map(|pair| pair.key).collect();
    let mut sorted = keys.clone();
    sorted.sort_unstable();
    ensure_eq!(listed, sorted, "the list of all keys");
    ensure_eq!(kv.keys("under").await?.len(), TEXTS.len(), "the directories");
    for text in TEXTS {
        let below = kv.list_opts(Target::Tree(&format!("under/{text}")), kvdb_core::ListOptions::default()).await?;
        ensure_eq!(below.collect().await?.pairs.len(), 1, "what lies under {text:?}");
        if ctx.has(kvdb_core::Capabilities::LEASES) {
            kv.lock(text).wait(crate::help::SOON).await?.release().await?;
        }
    }
    for key in &keys {
        kv.delete(key).await?;
    }
    ensure_eq!(kv.count("").await?, 0, "keys that are left");
    Ok(())
}
