#!/usr/bin/env bash
# usage: build.sh COMMIT   Builds the binary of a release once, below target/releases, and prints its path.
# It begins with what this tree's target folder has, so only the project's own crates are compiled.
set -euo pipefail
cd "$(dirname "$0")/../.."
commit=$(git rev-parse --short=7 "$1")
folder=$(pwd)/target/releases/$commit
if [ ! -x "$folder/binnacle" ]; then
  rm -rf "$folder" && git worktree prune
  mkdir -p "$folder"
  git worktree add --quiet --detach --force "$folder/source" "$commit" >&2
  warm=$folder/source/target/debug
  mkdir -p "$warm"
  if [ -d target/debug/.fingerprint ]; then
    # Only what the compiler replaces may be shared with this tree: build scripts and cargo overwrite their files in place.
    cp -al target/debug/deps "$warm/"
    cp -a target/debug/.fingerprint target/debug/build "$warm/"
    find "$warm/deps" -name '*.d' \
      -exec sh -c 'for file; do cp -p "$file" "$file.own" && mv "$file.own" "$file"; done' sh {} +
  fi
  # With the same profiles, both builds share the dependencies.
  sed -i '/^\[profile/,$d' "$folder/source/Cargo.toml"
  sed -n '/^\[profile/,$p' Cargo.toml >>"$folder/source/Cargo.toml"
  # Cargo would join the flags of this tree's .cargo/config.toml with those of the copy, and compile everything again.
  # With a test beside the binary it chooses the same features as for the suites.
  (cd "$folder/source" && RUSTFLAGS="--cfg tokio_unstable" CARGO_TARGET_DIR=target \
    cargo build --workspace --locked --quiet --bin binnacle --test tidy) >&2
  mv "$warm/binnacle" "$folder/binnacle"
  git worktree remove --force "$folder/source"
fi
echo "$folder/binnacle"
