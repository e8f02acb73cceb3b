//! Rules about ACLs that need no server.

use crate::znode::Acl;

/// The permissions that a client needs on its znodes.
pub(crate) const CDRW: i32 = Acl::CREATE | Acl::DELETE | Acl::READ | Acl::WRITE;

/// Returns the entry that gives everyone all permissions.
pub(crate) fn open() -> Acl {
    Acl { permissions: Acl::ALL, scheme: "world".to_owned(), id: "anyone".to_owned() }
}

/// Returns the permissions that an ACL gives to everyone.
pub(crate) fn of_anyone(acl: &[Acl]) -> i32 {
    acl.iter().filter(|entry| entry.scheme == "world").fold(0, |all, entry| all | entry.permissions)
}

/// Returns whether the server has hidden an entry's digest, as it does from a user without the permission `a`.
pub(crate) fn is_masked(entry: &Acl) -> bool {
    entry.scheme == "digest" && entry.id.ends_with(":x")
}

/// Returns whether two entries name the same user, as far as the server lets us know.
fn is_same_user(one: &Acl, other: &Acl) -> bool {
    let is_hidden = is_masked(one) || is_masked(other);
    one.scheme == other.scheme
        && (one.id == other.id || (is_hidden && one.id.split(':').next() == other.id.split(':').next()))
}

/// Returns the entries that can be written to a new znode. A masked entry is left out, unless it names the user `own`.
pub(crate) fn copy(acl: &[Acl], own: Option<&Acl>) -> Vec<Acl> {
    let copy = |entry: &Acl| match is_masked(entry) {
        true => {
            own.filter(|own| is_same_user(own, entry)).map(|own| Acl { permissions: entry.permissions, ..own.clone() })
        }
        false => Some(entry.clone()),
    };
    acl.iter().filter_map(copy).collect()
}

/// Returns whether an entry lets someone create znodes without a login.
fn is_creator(entry: &Acl) -> bool {
    entry.permissions & Acl::CREATE != 0 && !matches!(entry.scheme.as_str(), "digest" | "sasl")
}

/// Gives `cdrw` to everyone who may create and read znodes without a login, so that they can share their keys. This adds no reader.
pub(crate) fn for_creators(mut acl: Vec<Acl>) -> Vec<Acl> {
    let of_anyone = of_anyone(&acl);
    for entry in acl.iter_mut().filter(|entry| is_creator(entry) && (entry.permissions | of_anyone) & Acl::READ != 0) {
        entry.permissions |= CDRW;
    }
    acl
}

/// If nobody may change an ACL, gives `a` to the creators who may already read and replace its znode.
pub(crate) fn keep_repairable(acl: &mut [Acl]) {
    if acl.iter().all(|entry| entry.permissions & Acl::ADMIN == 0) {
        for entry in acl.iter_mut().filter(|entry| is_creator(entry) && entry.permissions & CDRW == CDRW) {
            entry.permissions |= Acl::ADMIN;
        }
    }
}

/// Returns whether a client without a login can change this ACL on a znode that it has created.
pub(crate) fn is_correctable(acl: &[Acl]) -> bool {
    acl.iter().filter(|entry| is_creator(entry)).all(|entry| entry.permissions & Acl::ADMIN != 0)
}

/// Returns the entries of the users who can replace a key in a directory with this ACL.
fn writers(directory: &[Acl]) -> impl Iterator<Item = &Acl> {
    directory.iter().filter(|entry| entry.permissions & (Acl::CREATE | Acl::DELETE) != 0)
}

/// Returns an ACL for `own`, in which the other writers of `directory` have `permissions`.
pub(crate) fn shared_with_writers(own: &Acl, directory: &[Acl], permissions: i32) -> Vec<Acl> {
    let others = writers(directory).filter(|entry| !is_masked(entry) && !is_same_user(entry, own));
    others.map(|entry| Acl { permissions, ..entry.clone() }).chain([own.clone()]).collect()
}

/// The permissions that a user needs to keep a generation node up to date.
pub(crate) const UPDATE: i32 = Acl::READ | Acl::WRITE;

/// Returns whether every writer of `directory` may update the generation node.
pub(crate) fn covers_writers(generation: &[Acl], directory: &[Acl]) -> bool {
    writers(directory).all(|writer| {
        let own = generation.iter().filter(|entry| is_same_user(entry, writer));
        own.fold(of_anyone(generation), |all, entry| all | entry.permissions) & UPDATE == UPDATE
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads entries as zkCli does, such as `digest:ann:hash:cdrw`.
    fn acl(text: &str) -> Vec<Acl> {
        let entry = |text: &str| {
            let (scheme, rest) = text.split_once(':').unwrap();
            let (id, letters) = rest.rsplit_once(':').unwrap();
            let permissions = letters.chars().map(|letter| 1 << "rwcda".find(letter).unwrap()).sum();
            Acl { permissions, scheme: scheme.to_owned(), id: id.to_owned() }
        };
        text.split(',').map(entry).collect()
    }

    #[test]
    fn only_the_users_own_masked_digest_is_copied() {
        let masked = acl("digest:ann:x:cdrw,digest:bob:x:cdrwa,ip:10.0.0.1:r");
        assert_eq!(copy(&masked, None), acl("ip:10.0.0.1:r"));
        assert_eq!(copy(&masked, acl("digest:ann:hash:cdrwa").first()), acl("digest:ann:hash:cdrw,ip:10.0.0.1:r"));
    }

    #[test]
    fn only_those_who_can_create_and_read_without_a_login_get_more_permissions() {
        for (before, after) in [
            ("world:anyone:r,ip:10.0.0.1:c,sasl:ann:c", "world:anyone:r,ip:10.0.0.1:cdrw,sasl:ann:c"),
            ("world:anyone:c,ip:10.0.0.1:cr,ip:10.0.0.2:cr", "world:anyone:c,ip:10.0.0.1:cdrw,ip:10.0.0.2:cdrw"),
        ] {
            assert_eq!(for_creators(acl(before)), acl(after));
        }
    }

    #[test]
    fn only_those_with_every_other_permission_become_administrators_and_only_if_there_is_none() {
        for (before, after) in [
            ("ip:10.0.0.1:cdrw,ip:10.0.0.2:c", "ip:10.0.0.1:cdrwa,ip:10.0.0.2:c"),
            ("ip:10.0.0.1:cdrw,ip:10.0.0.2:a", "ip:10.0.0.1:cdrw,ip:10.0.0.2:a"),
        ] {
            let mut repairable = acl(before);
            keep_repairable(&mut repairable);
            assert_eq!(repairable, acl(after));
        }
    }

    #[test]
    fn a_generation_node_must_cover_everyone_who_can_replace_a_key() {
        for (generation, directory, is_covered) in [
            ("world:anyone:rw", "world:anyone:cdrwa,digest:ann:one:cdrwa", true),
            ("digest:ann:one:cdrwa", "digest:ann:x:cdrw,world:anyone:rw", true),
            ("digest:ann:one:w,world:anyone:r", "digest:ann:one:cdrw", true),
            ("digest:ann:one:cdrwa", "world:anyone:cdrwa", false),
            ("digest:ann:one:cdrwa", "digest:ann:two:cdrwa", false),
            ("digest:ann:one:cdrwa,sasl:bob:w", "sasl:bob:d", false),
        ] {
            assert_eq!(covers_writers(&acl(generation), &acl(directory)), is_covered, "{generation} for {directory}");
        }
        let directory = acl("world:anyone:r,sasl:bob:cd,digest:ann:x:cdrw");
        let shared = shared_with_writers(&acl("digest:ann:one:cdrwa")[0], &directory, UPDATE);
        assert_eq!(shared, acl("sasl:bob:rw,digest:ann:one:cdrwa"));
    }
}
