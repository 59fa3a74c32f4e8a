//! Sets `cfg(node)` if this binary can run a node, and links debug builds for speed.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(node)");

    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os != "linux") {
        return;
    }
    if env::var_os("CARGO_FEATURE_NODE").is_some() {
        println!("cargo::rustc-cfg=node");
    }

    // The tests start the binary thousands of times, and would spend half of each start on its
    // 500,000 relocations.
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
