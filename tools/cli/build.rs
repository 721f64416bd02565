//! Gives the program a build id, by which a debugger finds its symbols. Not every C compiler adds one.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bins=-Wl,--build-id=sha1");
}
