#!/usr/bin/env bash
# Builds the program for Linux on arm64, runs the README's examples with it under qemu, and packs it. Needs
# `cargo xtask deep arm64 --install`, and Linux 6.7, where a user namespace has its own table of interpreters.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=aarch64-unknown-linux-gnu
program=target/cross/$target/release/binnacle

# Without optimization, the README's `explain drain` takes many minutes under qemu.
PATH="$PWD/target/clients/cross/bin:$PATH" RUSTFLAGS="-D warnings" cargo build --locked --release --target $target \
  --target-dir target/cross --config "target.$target.linker='aarch64-linux-gnu-gcc'"

# The program starts itself, so the kernel must hand it to qemu: an ELF file has its machine at byte 18.
export INTERPRETER=":arm64:M:18:\xb7\x00::$(command -v qemu-aarch64):" QEMU_LD_PREFIX=/usr/aarch64-linux-gnu
PATH="$PWD/target/clients/bin:$PATH" unshare --user --map-root-user --mount bash -euc '
  mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
  printf %s "$INTERPRETER" >/proc/sys/fs/binfmt_misc/register
  tests/clients/pages.py "$0" README.md' "$program"

target/debug/xtask dist --binary "$program" --compression 1 --out target/cross/packages
[ "$(dpkg-deb --field target/cross/packages/*.deb Architecture)" = arm64 ]
