#!/usr/bin/env bash
# controller-runtime's own tests, unmodified, with our binary as the etcd and kube-apiserver of envtest.
#
#   tests/clients/controller-runtime.sh BINNACLE KUBECTL [REGEX of packages]
#
# Takes the release that tests/clients/operator uses, and all of its packages that start a control plane. Each runs in a
# network namespace with only loopback, so this needs root; servers that a test leaves end with it.
# Ends with status 1 if a test fails.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
binary=$(realpath "$1") kubectl=$(realpath "$2") pattern=${3:-.}
cd "$(dirname "$0")/../.."
version=$(awk '$1 == "sigs.k8s.io/controller-runtime" {print $2}' tests/clients/operator/go.mod)
folder=$PWD/target/controller-runtime-$version
export CGO_ENABLED=0 GOFLAGS=-mod=mod KUBEBUILDER_ASSETS=$folder/assets

mkdir -p "$folder"/{assets,logs}
ln -sf "$kubectl" "$folder/assets/kubectl"
for name in etcd kube-apiserver; do ln -sf "$binary" "$folder/assets/$name"; done
if [ ! -d "$folder/module" ]; then
  (cd tests/clients/operator && go mod download sigs.k8s.io/controller-runtime)
  cp -r --no-preserve=mode "$(go env GOMODCACHE)/sigs.k8s.io/controller-runtime@$version" "$folder/module"
fi
cd "$folder/module"
mapfile -t packages < <(grep -rlE 'envtest\.Environment|&Environment\{' --include='*_test.go' pkg |
  xargs dirname | sort -u | grep -E "$pattern")
for package in "${packages[@]}"; do
  [ -x "$package/suite" ] || go test -c -vet=off '-gcflags=all=-l -dwarf=false' '-ldflags=-s -w' -o "$package/suite" "./$package"
done

# These download an old kube-apiserver and run on that.
skipped='(TestApiMachinery|TestLazyRestMapperProvider)/aggregatedDiscovery=false'
for package in "${packages[@]}"; do
  log=$folder/logs/${package//\//-}.log
  report=step
  env -C "$package" "$testbed/isolate" ./suite -test.v -test.timeout 20m -test.skip "$skipped" >"$log" 2>&1 || report=count_failure
  $report "$package; $(grep -aoE '[0-9]+ Passed.*[0-9]+ Failed' "$log" | sed 's/\x1b\[[0-9;]*m//g' | head -1); see $log"
done
finish
