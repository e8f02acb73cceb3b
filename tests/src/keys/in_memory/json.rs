//! Tests that a value is stored as JSON only if it can be read back.

use std::collections::BTreeMap;

use kvdb_core::prelude::*;
use kvdb_recipes::Queue;
use serde::Serialize;

use crate::harness::in_memory::store;

#[derive(Serialize)]
enum Reading {
    Newtype(f32),
    Tuple(Option<u8>, f64),
    Fields { history: Vec<BTreeMap<&'static str, Option<f64>>> },
}

fn readings(number: f32) -> [Reading; 3] {
    let history = vec![BTreeMap::from([("unknown", None), ("value", Some(number.into()))])];
    [Reading::Newtype(number), Reading::Tuple(None, number.into()), Reading::Fields { history }]
}

#[tokio::test]
async fn nan_and_infinity_are_refused_at_any_depth_and_in_every_call() {
    let kv = store();
    let queue = Queue::new(&kv, "q");
    kv.put_value("ratio", &0.5).await.unwrap();
    for reading in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY].into_iter().flat_map(readings) {
        assert_eq!(kv.put_value("ratio", &reading).await.unwrap_err(), ErrorKind::Serialization);
        assert_eq!(queue.put_value(&reading).await.unwrap_err(), ErrorKind::Serialization);
        let in_transaction = kv.run_transaction(async |tx| tx.put_value("ratio", &reading).map(drop)).await;
        assert_eq!(in_transaction.unwrap_err(), ErrorKind::Serialization);
    }
    assert_eq!(kv.get_value::<f64>("ratio").await.unwrap(), Some(0.5));
    for reading in readings(0.5) {
        assert_eq!(kv.put_value("ratio", &reading).await.unwrap().value, serde_json::to_vec(&reading).unwrap());
    }
}

#[tokio::test]
async fn a_value_that_can_be_serialized_only_once_is_stored() {
    struct Stream(std::cell::Cell<Option<[Option<u8>; 2]>>);

    impl Serialize for Stream {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq(self.0.take().unwrap())
        }
    }

    let pair = store().put_value("list", &Stream(Some([Some(1), None]).into())).await.unwrap();
    assert_eq!(pair.value, "[1,null]");
}
