//! Seeded tests of all readers and writers together.

use std::collections::BTreeMap;

use kvdb::key_text;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const FORMATS: [Format; 8] = [
    Format::Consul,
    Format::Etcdctl,
    Format::Ls,
    Format::Json,
    Format::Yaml,
    Format::Toml,
    Format::Env,
    Format::Properties,
];

/// Strings that have a special meaning in at least one format.
const PIECES: &str = "a|B|_|0|010|1.10|1e3|no|null|~|true|2001-01-01|<<|-|- |---|...|: |:|=| #|#|'|\"|\"\"\"|\\|\\n|\\x41|\
                      \\u|$A|`a`|&a|*a|!a|%|?|>|,|.|..|[|]|{|}| |\t|\n|\r|\r\n|\0|\x1b|\x7f|\u{85}|\u{a0}|\u{2028}|\
                      \u{feff}|\u{ffff}|ü|🔑|\u{10eeff}|export |key|value|format|kvdb-dump|version|header|kvs";

fn random_bytes(random: &mut StdRng) -> Vec<u8> {
    let pieces: Vec<&str> = PIECES.split('|').chain(["|"]).collect();
    let mut bytes: Vec<u8> =
        (0..random.random_range(0..4)).flat_map(|_| pieces.choose(random).unwrap().bytes()).collect();
    match random.random_range(0..60) {
        0 => bytes.push(0xff),
        1 => bytes.extend([b'x'; 1_100]),
        _ => {}
    }
    bytes
}

fn random_pairs(random: &mut StdRng, format: Format) -> BTreeMap<String, Bytes> {
    let mut pairs = BTreeMap::new();
    for number in 0..random.random_range(0..5) {
        let names: Vec<_> = (0..random.random_range(1..4)).map(|_| random_bytes(random)).collect();
        let mut key = key_text::from_bytes(&names.join(&b'/')).into_owned();
        if matches!(format, Format::Env | Format::Consul) && random.random_bool(0.8) {
            key = format!("K{number}");
        }
        // Settings formats omit empty keys that only mark a folder.
        let is_folder = format.is_document() && key.ends_with('/');
        if !key.is_empty() && !is_folder {
            pairs.insert(key, random_bytes(random).into());
        }
    }
    pairs
}

fn written(format: Format, pairs: &BTreeMap<String, Bytes>) -> Result<String, Unfit> {
    let mut pairs: Vec<_> = pairs.iter().map(|(key, value)| KvPair::new(key, value.clone())).collect();
    let writer = Writer { format, lists: pairs.len().is_multiple_of(2) };
    if format.is_document() {
        return Ok(writer.document(&mut pairs)?.0);
    }
    Ok(writer.head(7.into()) + &writer.body(&pairs, 0)? + &writer.tail(pairs.len()))
}

#[test]
fn what_is_written_reads_back_the_same_or_is_refused_by_its_key() {
    for format in FORMATS {
        let mut same = 0;
        for seed in 0..500 {
            let pairs = random_pairs(&mut StdRng::seed_from_u64(seed), format);
            match written(format, &pairs) {
                Ok(text) => {
                    let case = format!("{format:?}, seed {seed}: {text}");
                    if !pairs.is_empty() {
                        let by_name = format.is_document().then_some(format);
                        assert_eq!(detect::format(&text, None, by_name), Ok(format), "{case}");
                    }
                    let mut read = Vec::new();
                    let mut add = |item: Item| read.push((item.key.clone(), item.value().unwrap()));
                    let notes = parse(format, &text, &Options::default(), &mut add)
                        .unwrap_or_else(|why| panic!("{why}: {case}"));
                    let has_slash = format == Format::Properties && pairs.keys().any(|key| key.contains('/'));
                    assert_eq!((read.len(), notes.len()), (pairs.len(), has_slash.into()), "{case}");
                    assert_eq!(BTreeMap::from_iter(read), pairs, "{case}");
                    same += 1;
                }
                Err(unfit) => assert!(pairs.keys().any(|key| key::short(key) == unfit.key), "{unfit:?}"),
            }
        }
        assert!(same > 250, "{format:?} held only {same} sets of pairs");
    }
}

#[test]
fn a_mutated_file_is_read_or_refused_without_a_panic() {
    let pairs = BTreeMap::from([("db/host".to_owned(), "h1".into()), ("port".to_owned(), "80".into())]);
    let samples = [
        (Format::Kvdb, r#"[{"Key":"a","Value":"MQ==","Lock":null}]"#.to_owned()),
        (Format::Consul, written(Format::Consul, &pairs).unwrap()),
        (Format::Etcdctl, written(Format::Etcdctl, &pairs).unwrap()),
        (Format::Ls, written(Format::Ls, &pairs).unwrap()),
        (Format::Json, r#"{"a":{"b":[1.10,"\u00fc",{}],"c":null}}"#.to_owned()),
        (Format::Yaml, "a: &a\n  b: [1, 'ü']\nc:\n  <<: *a\n  d: |\n    e\nf: !!binary MQ==\n".to_owned()),
        (Format::Toml, "a = 1.10\n[b.c]\nd = ['ü', { e = 2001-01-01 }]\n[[f]]\ng = \"\"\"\nh\"\"\"\n".to_owned()),
        (Format::EtcdV2, r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","value":"1"}]}}"#.to_owned()),
        (Format::Properties, "# ü\na\\ b : \\u00fc\\\n  c\nd=\\ud83d\\udd11\n".to_owned()),
        (Format::Env, "# ü\nexport A=1 # b\nB='it'\\''s'\nC=\"a\\\"\nb\\n$A\"\n".to_owned()),
    ];
    for (format, sample) in samples {
        let (mut read, mut refused) = (0, 0);
        for seed in 0..2_000 {
            let random = &mut StdRng::seed_from_u64(seed);
            let mut bytes = sample.clone().into_bytes();
            for _ in 0..random.random_range(1..4) {
                let start = random.random_range(0..=bytes.len());
                let end = bytes.len().min(start + random.random_range(0..4));
                bytes.splice(start..end, random_bytes(random));
            }
            let text = String::from_utf8_lossy(&bytes);
            let detected = detect::format(&text, None, format.is_document().then_some(format));
            match detected.and_then(|format| parse(format, &text, &Options::default(), &mut drop)) {
                Ok(_) => read += 1,
                Err(why) => {
                    assert!(!why.is_empty() && !printable(&why).contains(char::is_control), "{format:?}, seed {seed}");
                    refused += 1;
                }
            }
        }
        assert!(read > 0 && refused > 0, "{format:?}: {read} read, {refused} refused");
    }
}

#[test]
fn a_dump_of_a_million_keys_is_within_the_limits() {
    let pair = r#"{"key":"","value":"","created_revision":1000000,"modified_revision":1000000,"version":1},"#;
    let (key, value) = (100, 500);
    assert!(1_000_000 * (pair.len() + key + value * 4 / 3) < Limits::default().file_bytes(false));
    assert!(1_000_000 < Limits::default().keys());
}
