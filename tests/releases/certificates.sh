#!/usr/bin/env bash
# Checks that certificates work after a first start in 1970, and after a later service CIDR flag. With OLD, that
# release makes the first starts, and BINNACLE has to repair what it left. Needs root, kubectl, openssl and libfaketime.
# Usage: certificates.sh BINNACLE [OLD]
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
new=$(realpath "$1") first=$(realpath "${2:-$1}")
cd "$work"
ip address add 198.51.100.1/32 dev lo
in_1970=(env "LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)" "FAKETIME=-$(($(date +%s) - 100))" FAKETIME_DONT_FAKE_MONOTONIC=1)

start() { : >server.log; "$@" >>server.log 2>&1 & pid=$!; }
up() { start "$@"; wait_for_up server.log; }
has_settled() { grep 'Ctrl-C stops' server.log || ! kill -0 "$pid"; }
k() { kubectl --kubeconfig binnacle-data/admin.kubeconfig "$@"; }

for advertise in "" --advertise=198.51.100.1; do
  step "up $advertise after a first start in 1970"
  start "${in_1970[@]}" "$first" up $advertise
  wait_until has_settled
  stop_jobs -KILL
  if [ "$first" = "$new" ]; then grep -q 'set the clock' server.log || fail "a CA is created in 1970"; fi
  up "$new" up $advertise
  k get namespaces >/dev/null || fail "kubectl is rejected after a first start in 1970"
  stop_jobs -KILL
  rm -r binnacle-data
done

step "the store's own certificate from 1970"
store=(store --data-dir=store --auto-tls --{listen,advertise}-client-urls=https://127.0.0.1:2379)
start "${in_1970[@]}" "$first" "${store[@]}"
wait_until test -e store/fixtures/client/cert.pem
stop_jobs -KILL
start "$new" "${store[@]}"
wait_until "$new" ctl --endpoints=https://127.0.0.1:2379 --cacert=store/fixtures/client/cert.pem put key value
stop_jobs -KILL

step "the API server's own certificate from 1970"
openssl genrsa -out sa.key 2048 2>/dev/null
apiserver=(apiserver --cert-dir=serving --etcd-servers=http://127.0.0.1:2379 --advertise-address=198.51.100.1
  --service-account-{key,signing-key}-file=sa.key --service-account-issuer=https://issuer.example)
start "${in_1970[@]}" "$first" "${apiserver[@]}"
wait_until test -s serving/apiserver.crt
stop_jobs -KILL
start "$new" "${apiserver[@]}"
wait_until openssl x509 -checkend 0 -in serving/apiserver.crt
stop_jobs -KILL

step "a later service CIDR flag"
up "$first" up --advertise=198.51.100.1 --service-cluster-ip-range=10.5.0.0/16
stop_jobs -KILL
up "$first" up --service-cluster-ip-range=10.77.0.0/16
for flag in "" --service-cluster-ip-range=10.88.0.0/16; do
  stop_jobs -KILL
  up "$new" up $flag
  k --tls-server-name=10.5.0.1 get namespaces >/dev/null || fail "the certificate lacks the address of the Service kubernetes"
  if grep -E '10\.(77|88)\.' binnacle-data/*.json; then fail "a service CIDR without effect is remembered"; fi
done
stop_jobs -KILL
finish
