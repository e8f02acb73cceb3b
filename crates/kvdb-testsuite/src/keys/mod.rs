//! Chapter 1: keys and values.

mod prefixes;
mod reserved;
mod spelling;
mod values;

use crate::tests;

tests! {
    "1.1 keys that differ only in their slashes are different keys", tags(UnusualKeys) => spelling::slashes_are_kept;
    "1.1 locks are named by the same rules" , needs(LEASES) => spelling::lock_names_too;
    "1.1 keys come back relative to the domain, whatever its depth" => spelling::relative_to_the_domain;
    "1.2 every verb refuses an invalid key before anything is sent" => spelling::no_keys;
    "1.2 control characters can be in a key", tags(UnusualKeys) => spelling::control_characters;
    "1.2 keys that are not UTF-8 can be used by their listed names", tags(UnusualKeys) => spelling::other_bytes;
    "1.2 all text works", tags(UnusualKeys) => spelling::all_text;
    "1.3 a domain never sees another that begins with its name" => prefixes::app_and_app2;
    "1.3 a domain inside another one shares its keys with it" => prefixes::domains_overlap;
    "1.3 a domain is a literal prefix", tags(UnusualKeys) => prefixes::literal_domains;
    "1.3 the key that is named like the domain's prefix is outside", tags(UnusualKeys) => prefixes::key_of_the_prefix;
    "1.4 a prefix is a directory to every verb", tags(UnusualKeys) => prefixes::directories;
    "1.4 the empty prefix is the whole domain", tags(UnusualKeys) => prefixes::whole_domain;
    "1.4 ranges have the bounds that were given", tags(UnusualKeys) => prefixes::ranges;
    "1.4 watches of prefixes and ranges only deliver their own keys", tags(UnusualKeys) => prefixes::watched_prefixes;
    "1.5 any bytes are a value" => values::any_bytes;
    "1.5 absent is not empty" => values::absent_is_not_empty;
    "1.5 a key has a value and children at once", tags(ImplicitParents) => values::value_and_children;
    "1.5 implicit parents are no keys", tags(ImplicitParents) => values::implicit_parents;
    "1.6 the reserved segment is refused at every depth by every verb" => reserved::refused;
    "1.6 what lies under the reserved segment is invisible" => reserved::invisible;
    "1.6 deleting trees and ranges leaves the reserved segment alone" => reserved::survives_deletion;
    "1.7 a value over the limit is refused before anything is sent" => values::too_large_a_value;
    "1.7 a value at the limit is taken" => values::a_value_at_the_limit;
    "1.7 a key over the limit is refused by every verb before anything is sent" => values::too_large_a_key;
}
