#!/usr/bin/env bash
# Compiles the program and the library for macOS on Apple silicon, with the oldest Rust that Cargo.toml allows. It
# does not link, which takes Apple's SDK. Needs `cargo xtask deep macos --install`.
set -euo pipefail
cd "$(dirname "$0")/../.."
export PATH="$PWD/target/clients/cross/bin:$PWD/target/clients/venv/bin:$PATH"

rustc --version | grep -F "rustc $(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)."
# Also replaces the flags of .cargo/config.toml, which `cargo install` does not read.
export RUSTFLAGS="-D warnings"
cargo-zigbuild check --locked --target aarch64-apple-darwin --target-dir target/cross --config profile.dev.opt-level=0
