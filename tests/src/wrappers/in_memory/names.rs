//! Tests what happens when several wrappers register the same name.

use std::sync::Barrier;

use kvdb_core::wrapper::{WrapperFactory, register_wrapper};
use kvdb_core::{Error, Options};
use kvdb_test_helpers::warnings;

#[tokio::test]
async fn an_ambiguous_name_keeps_its_winner_and_names_both_packages() {
    static FIRST: WrapperFactory = WrapperFactory {
        name: "audit",
        aliases: &["trail"],
        package: "one",
        make: |_, _| Err(Error::invalid("first")),
    };
    static SECOND: WrapperFactory =
        WrapperFactory { name: "trail", aliases: &[], package: "two", make: |_, _| Err(Error::invalid("second")) };
    warnings::collect();
    register_wrapper(&SECOND).unwrap();
    register_wrapper(&FIRST).unwrap();
    for (name, count) in [("audit", 0), ("trail", 1)] {
        assert_eq!(
            crate::harness::in_memory::store().add_wrapper(name, &Options::new()).unwrap_err().message(),
            "first"
        );
        assert_eq!(warnings::take(&["of one", "of two"]), count);
    }
}

#[test]
fn only_one_of_several_concurrent_registrations_gets_the_name() {
    for round in 0..100 {
        let name: &str = format!("raced-{round}").leak();
        let barrier = Barrier::new(4);
        let register = || {
            let factory = WrapperFactory { name, aliases: &[], package: "", make: |_, _| Err(Error::invalid("")) };
            barrier.wait();
            register_wrapper(Box::leak(Box::new(factory)))
        };
        let results = std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(register)).map(|it| it.join().unwrap()));
        assert_eq!(results.iter().flatten().count(), 1);
    }
}
