#!/usr/bin/env bash
# usage: exports.sh COMMIT   Fails if a program that uses the crates of that release may no longer compile.
# exports-known.txt in the release's directory lists the findings that break none. Needs `cargo xtask deep exports --install`.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$PWD/target/exports
old=$work/$(git rev-parse --short=7 "$1")

# JSON is an unstable output. The variable is for rustdoc alone, so that the compiler's earlier checks stay valid.
mkdir -p "$work"
printf '#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n' >"$work/rustdoc"
chmod +x "$work/rustdoc"
export RUSTDOC=$work/rustdoc RUSTFLAGS="--cfg tokio_unstable" CARGO_TARGET_DIR=$PWD/target
export RUSTDOCFLAGS="-Z unstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow"

# usage: describe SOURCE OUT   One pass for all crates: cargo-semver-checks would build the dependencies for each.
describe() (
  cd "$1"
  cargo doc --profile lint --quiet --locked --workspace --lib --no-deps
  rm -rf "$2" && mkdir "$2"
  # `histogram` was a patch of a library.
  for crate in $(find crates -name Cargo.toml | awk -F/ '$(NF - 1) != "histogram" { print $(NF - 1) }'); do
    mv "$CARGO_TARGET_DIR/doc/$crate.json" "$2"
  done
)

if [ ! -d "$old" ]; then
  mkdir -p "$old-source"
  git archive "$1" | tar -xm -C "$old-source"
  # With the same profiles, both passes share the dependencies.
  sed -i '/^\[profile/,$d' "$old-source/Cargo.toml"
  sed -n '/^\[profile/,$p' Cargo.toml >>"$old-source/Cargo.toml"
  describe "$old-source" "$old"
fi
describe . "$work/now"

for baseline in "$old"/*.json; do
  status=0
  target/clients/bin/cargo-semver-checks semver-checks --release-type minor --color never \
    --baseline-rustdoc "$baseline" --current-rustdoc "$work/now/${baseline##*/}" >"$work/said" 2>&1 || status=$?
  [ "$status" = 0 ] || grep -q '^--- failure' "$work/said" || { cat "$work/said" >&2; exit 1; }
  awk -v crate="$(basename "$baseline" .json)" '
    /^--- / { lint = $2 == "failure" ? $3 : ""; listed = 0 }
    listed && /^  [^ ]/ { sub(/,? (previously )?in (file )?[^ ]*$/, ""); print crate, lint, substr($0, 3) }
    /^Failed in:/ { listed = lint != "" }' "$work/said"
done | LC_ALL=C sort -u >"$work/found"
diff <(grep -sv '^#' "tests/releases/$1/exports-known.txt" | LC_ALL=C sort) "$work/found"
echo "crates: $(find "$old" -name '*.json' | wc -l) passed, 0 failed"
