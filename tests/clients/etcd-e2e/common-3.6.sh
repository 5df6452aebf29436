#!/usr/bin/env bash
# etcd's own common tests (3.6.16, from its published Go module) against our binary in the place of `etcd`.
#
#   tests/clients/etcd-e2e/common-3.6.sh [REGEX]      all tests, or those whose name matches
#
# Builds the suite, etcdctl and etcdutl with Go, runs the tests in a few groups, and compares with common-3.6.expected: a
# failure that is not listed there ends in status 1, and so does a listed test that passes. The suite has fixed
# ports, so each group has its own network namespace.
set -euo pipefail
source "$(dirname "$0")/../../testbed/lib.sh"
self=$(realpath "$0")
cd "$(dirname "$self")/../../.."

VERSION=3.6.16
GROUPS_MAX=4
folder=$(pwd)/target/etcd-common-$VERSION
expected=$(pwd)/tests/clients/etcd-e2e/common-3.6.expected
binary=${BINNACLE:-$(pwd)/target/debug/binnacle}
pattern=${1:-.}

# Runs the tests whose names are in the file $1. The log tells how each ended.
group() {
  local scratch names module
  scratch=$(mktemp -d)
  module=$(cat "$folder/module")
  mkdir -p "$scratch/common"
  ln -s "$module/fixtures" "$scratch/fixtures"
  names=$(paste -sd '|' "$1")
  cd "$scratch/common"
  TMPDIR=$scratch timeout -k 5 580 "$folder/common.test" -test.v -test.run "^($names)\$" -test.timeout 570s \
    -bin-dir "$folder/bin" -cert-dir "$module/fixtures" >"$1.log" 2>&1 </dev/null || true
  rm -rf "$scratch"
}

run() { # FILE OF NAMES
  rm -f "$folder"/group-*
  awk -v groups="$GROUPS_MAX" -v folder="$folder" '{print > (folder "/group-" NR % groups)}' "$1"
  for part in "$folder"/group-?; do "$testbed/isolate" "$self" --group "$part" & done
  wait
  cat "$folder"/group-*.log | sed -n 's/^--- \(PASS\|SKIP\|FAIL\): \([^ ]*\) .*/\1 \2/p' | sort
}

if [ "$pattern" = --group ]; then
  group "$2"
  exit
fi

mkdir -p "$folder/bin"
if [ ! -x "$folder/common.test" ]; then
  build=$(mktemp -d)
  trap 'rm -rf "$build"' EXIT
  (
    cd "$build"
    printf 'module binnacle/suite\n\ngo 1.24\n' >go.mod
    printf 'package suite\n\nimport (\n\t_ "go.etcd.io/etcd/%s"\n\t_ "go.etcd.io/etcd/%s"\n\t_ "go.etcd.io/etcd/%s"\n)\n' \
      etcdctl/v3 etcdutl/v3 tests/v3/framework/e2e >suite.go
    for module in tests etcdctl etcdutl server; do echo "go.etcd.io/etcd/$module/v3@v$VERSION"; done | xargs go get
    export GOFLAGS=-mod=mod
    go mod tidy
    for program in etcdctl etcdutl; do go build -o "$folder/bin/$program" "go.etcd.io/etcd/$program/v3"; done
    go list -m -f '{{.Dir}}' go.etcd.io/etcd/tests/v3 >"$folder/module"
    go test -c -tags e2e -o "$folder/common.test" go.etcd.io/etcd/tests/v3/common
  ) >"$folder/build.log" 2>&1 || { tail "$folder/build.log"; exit 1; }
fi
ln -sf "$binary" "$folder/bin/etcd"

"$folder/common.test" -test.list . | grep '^Test' | grep -E "$pattern" >"$folder/tests"
run "$folder/tests" >"$folder/results"

passed=$(grep -c '^PASS ' "$folder/results" || true)
skipped=$(grep -c '^SKIP ' "$folder/results" || true)
echo "$skipped of $(wc -l <"$folder/tests") tests skip themselves; logs are in $folder"
while read -r name; do
  if grep -qE "^(PASS|SKIP) $name\$" "$folder/results"; then
    if grep -q "^$name " "$expected"; then count_failure "passes, although listed as a failure: $name"; fi
  elif ! grep -q "^$name " "$expected"; then
    count_failure "$name"
    grep -hE -A12 "^    --- FAIL: $name|_test.go:[0-9]+: *\$" "$folder"/group-*.log | cut -c1-300 | head -30 || true
  fi
done <"$folder/tests"
finish
