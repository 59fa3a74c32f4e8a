//! Links debug builds at a fixed address. The tests start the binary thousands of times, and would spend half of each
//! start on its 500,000 relocations.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
