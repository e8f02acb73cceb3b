//! Tests reading secrets and values with the encodings, byte order marks and line endings that editors and shells
//! write.

use std::collections::BTreeMap;
use std::io;

use kvdb_core::Secret;
use kvdb_core::prelude::*;

use crate::harness::in_memory::store;

fn read(bytes: &[u8]) -> String {
    Secret::from_reader(bytes).unwrap().reveal().to_owned()
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[test]
fn a_secret_is_the_same_in_every_encoding_and_with_every_end() {
    for secret in ["example", " two words ", "Zürich", "first\nsecond", "x"] {
        for end in ["", "\n", "\r\n", "\r", "\n\n", "\r\n\r\n", "\n \t\n", "\n "] {
            let plain = format!("{secret}{end}");
            let marked = format!("\u{feff}{plain}");
            let twice = format!("\u{feff}{marked}");
            let little = utf16(&marked, u16::to_le_bytes);
            let big = utf16(&marked, u16::to_be_bytes);
            for bytes in [plain.into_bytes(), marked.into_bytes(), twice.into_bytes(), little, big] {
                assert_eq!(read(&bytes), secret, "{bytes:x?}");
            }
        }
    }
    assert_eq!(read(&utf16("\u{feff}密码🔑\r\n", u16::to_le_bytes)), "密码🔑");
    assert_eq!([read(b""), read(b"\xef\xbb\xbf\r\n")], ["", ""]);
}

#[test]
fn a_secret_that_is_not_text_is_refused_and_not_shown() {
    for bytes in [&b"canary\xfc"[..], b"\xff\xfec\0a", b"\xff\xfe\0\xd8", b"\xff\xfe\0\0c\0\0\0"] {
        let error = Secret::from_reader(bytes).unwrap_err();
        assert!(error.to_string().contains("UTF-8") && !format!("{error:?}").contains("canary"), "{error:?}");
    }
}

#[test]
fn a_secret_in_utf16_without_a_byte_order_mark_is_refused() {
    for secret in ["x", "example", "Zürich", "密码\r\n"] {
        for bytes in [utf16(secret, u16::to_le_bytes), utf16(secret, u16::to_be_bytes)] {
            let error = Secret::from_reader(bytes.as_slice()).unwrap_err();
            assert!(error.to_string().contains("UTF-16 without a byte order mark"), "{error}");
        }
    }
}

#[test]
fn a_secret_has_at_most_one_mebibyte() {
    assert_eq!(read(&vec![b'x'; 1 << 20]).len(), 1 << 20);
    assert!(Secret::from_reader(io::repeat(b'x')).unwrap_err().to_string().contains("1 MiB"));
    let error = Secret::from_file("/dev/zero").unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::InvalidConfig);
    assert!(error.to_string().contains("`/dev/zero`: it has more than 1 MiB"), "{error}");
}

#[tokio::test]
async fn typed_reads_skip_a_byte_order_mark_and_the_value_keeps_it() {
    type Config = BTreeMap<String, u8>;
    const VALUE: &str = "\u{feff}{\"workers\": 4}\r\n";
    let (kv, expected) = (store(), Config::from([("workers".to_owned(), 4)]));
    kv.put("c", VALUE).await.unwrap();
    assert_eq!(kv.get_value::<Config>("c").await.unwrap(), Some(expected.clone()));
    assert_eq!(*kv.live_value::<Config>("c").await.unwrap().borrow(), expected);
    assert_eq!(kv.get("c").await.unwrap().unwrap().value, VALUE);
    assert_eq!(KvPair::new("c", utf16(VALUE, u16::to_le_bytes)).json::<Config>().unwrap(), expected);
    let error = KvPair::new("c", utf16("{}", u16::to_le_bytes)).json::<Config>().unwrap_err();
    assert_eq!(error, ErrorKind::Serialization);
}

#[test]
fn a_typed_read_ignores_the_encoding_of_a_field_that_it_skips() {
    #[derive(serde::Deserialize)]
    struct Config {
        port: u16,
    }
    let pair = KvPair::new("c", b"{\"port\":1,\"comment\":\"Z\xfcrich\"}".as_slice());
    assert_eq!(pair.json::<Config>().unwrap().port, 1);
    assert_eq!(pair.json::<serde_json::Value>().unwrap_err(), ErrorKind::Serialization);
}
