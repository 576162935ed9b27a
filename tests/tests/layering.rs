//! What may use what: our crates each other and large libraries, and inside a crate the folders each other.

use std::collections::BTreeSet;
use std::path::Path;

#[path = "layering/folders.rs"]
mod folders;
#[path = "layering/imports.rs"]
mod imports;

/// Our crates, each with those of ours that it may depend on (docs/ARCHITECTURE.md).
const MAY_USE: [(&str, &[&str]); 8] = [
    ("proto", &[]),
    ("store", &[]),
    ("log", &[]),
    ("raft", &["log", "proto", "store"]),
    ("etcd", &["proto", "raft", "store"]),
    ("wan", &[]),
    ("credentials", &[]),
    ("dqlited", &["credentials", "etcd", "raft", "store", "wan"]),
];

/// Replace libraries of the registry. They have no dependencies.
const STAND_INS: [&str; 2] = ["base2histogram", "display-more"];

/// Libraries that only these crates may depend on.
const ONLY_IN: [(&str, &[&str]); 5] = [
    ("openraft", &["raft"]),
    ("rusqlite", &["store"]),
    ("clap", &["dqlited"]),
    ("tonic", &["proto", "raft", "etcd"]),
    ("tokio", &["raft", "etcd", "wan", "dqlited"]),
];

/// The dependencies of a crate, without those of its tests.
fn dependencies(name: &str) -> BTreeSet<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates").join(name).join("Cargo.toml");
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    text.lines()
        .skip_while(|line| line.trim() != "[dependencies]")
        .skip(1)
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split(['.', '=', ' ']).next())
        .filter(|dependency| !dependency.is_empty() && !dependency.starts_with('#'))
        .map(str::to_string)
        .collect()
}

#[test]
fn no_crate_depends_on_one_above_it() {
    for (name, may_use) in MAY_USE {
        let found = dependencies(name);
        assert!(!found.is_empty(), "{name}: no dependencies found in its manifest");
        for dependency in found.iter().filter_map(|dependency| dependency.strip_prefix("dqlited-")) {
            assert!(may_use.contains(&dependency), "{name} depends on {dependency}");
        }
    }
}

#[test]
fn each_large_library_is_used_only_where_it_belongs() {
    for (name, _) in MAY_USE {
        let found = dependencies(name);
        for (library, users) in ONLY_IN {
            assert!(!found.contains(library) || users.contains(&name), "{name} depends on {library}");
        }
    }
    for (library, users) in ONLY_IN {
        assert!(
            users.iter().any(|name| dependencies(name).contains(library)),
            "no crate depends on {library}"
        );
    }
}

#[test]
fn all_crates_are_checked() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    let found: BTreeSet<String> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    let known = MAY_USE.iter().map(|(name, _)| *name).chain(STAND_INS);
    assert_eq!(found, known.map(str::to_string).collect());
    for name in STAND_INS {
        assert!(dependencies(name).is_empty(), "{name} has dependencies");
    }
}
