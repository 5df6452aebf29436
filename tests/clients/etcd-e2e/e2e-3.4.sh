#!/usr/bin/env bash
# etcd's own end-to-end tests (3.4.23, as Debian packages them) against our binary in the place of `etcd`.
#
#   tests/clients/etcd-e2e/e2e-3.4.sh [REGEX]      all tests of the v3 API, or those whose name matches
#
# Needs the programs of `cargo xtask deep etcd-e2e --install`. Builds the suite, runs every test in a process of its own, and compares with
# e2e-3.4.expected: a failure that is not listed there ends in status 1, and so does a listed test that passes.
# The suite has fixed ports, so each test has its own network namespace. Two run at a time.
set -euo pipefail
source "$(dirname "$0")/../../testbed/lib.sh"
cd "$(dirname "$0")/../../.."

folder=$(pwd)/target/etcd-e2e-3.4
expected=$(pwd)/tests/clients/etcd-e2e/e2e-3.4.expected
binary=${BINNACLE:-$(pwd)/target/debug/binnacle}
package=/usr/share/gocode/src/go.etcd.io/etcd
pattern=${1:-.}
# The v2 API was removed from etcd, and the tests of upgrades need an older etcd.
not_ours='^TestCtlV2|^TestV2|^TestRelease'

# Runs the tests named in the file $1, results into the file $2.
half() {
  local scratch name log
  scratch=$(mktemp -d)
  export TMPDIR=$scratch
  # Each half has its own folder, because tests of both write and remove files of the same name.
  mkdir -p "$folder/cwd/$(basename "$1")"
  cd "$folder/cwd/$(basename "$1")"
  while read -r name; do
    log=$folder/logs/$name
    "$testbed/isolate" timeout -k 5 200 "$folder/e2e.test" -test.v -test.run "^$name\$" -test.timeout 180s \
      -bin-dir "$folder/bin" -cert-dir "$package/integration/fixtures" >"$log" 2>&1 </dev/null || true
    if grep -q "^--- PASS: $name " "$log"; then echo "pass $name"; else echo "fail $name"; fi
  done <"$1" >"$2"
  rm -rf "$scratch"
}

run() {
  for part in 0 1; do
    awk "NR % 2 == $part" "$1" >"$folder/half-$part"
    half "$folder/half-$part" "$folder/results-$part" &
  done
  wait
  cat "$folder"/results-{0,1}
}

mkdir -p "$folder/bin" "$folder/logs"
if [ ! -x "$folder/e2e.test" ]; then
  GO111MODULE=off GOPATH=/usr/share/gocode go test -c -o "$folder/e2e.test" go.etcd.io/etcd/tests/e2e
fi
ln -sf "$binary" "$folder/bin/etcd"
ln -sf "$(command -v etcdctl)" "$folder/bin/etcdctl"
# Some tests name files relative to where they are in etcd's sources.
ln -sfn "$package/integration" "$folder/integration"
cp tests/clients/etcd-e2e/etcd.conf.yml.sample "$folder/etcd.conf.yml.sample"

"$folder/e2e.test" -test.list . | grep '^Test' | grep -vE "$not_ours" | grep -E "$pattern" >"$folder/tests"
run "$folder/tests" >"$folder/results"

passed=$(grep -c '^pass ' "$folder/results" || true)
total=$(wc -l <"$folder/tests")
echo "$total tests ran; logs are in target/etcd-e2e-3.4/logs"
while read -r name; do
  if grep -q "^$name\( \|$\)" "$expected"; then continue; fi
  count_failure "$name"
  tail -5 "$folder/logs/$name"
done < <(grep -vxFf <(sed -n 's/^pass //p' "$folder/results") "$folder/tests")
while read -r name _; do
  if grep -qx "pass $name" "$folder/results"; then count_failure "passes, although listed as a failure: $name"; fi
done <"$expected"
finish
