#!/usr/bin/env bash
# usage: certificates.sh BINNACLE ETCD-FOLDER
# Certificates as openssl writes them by default, with real clients and a real etcd: version 1, P-521, `CA:TRUE`.
# Each line says what connects to what; ends with a non-zero status at the first that does not.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
binnacle=$1 etcd=$2
data=$(cd "$(dirname "$0")/../../crates/base/certificates/tests/data" && pwd)
ports=(21379 21380 22379 22380 23443)
identity() { echo "--cacert=$data/ca.crt --cert=$data/$1.crt --key=$data/$1.key"; }

# usage: start NAME PORT CERTIFICATE COMMAND...   A server that wants client certificates, from clients and peers alike.
start() {
  local name=$1 port=$2 certificate=$3 url=https://127.0.0.1
  shift 3
  start_member "$name" "$url:$port" "$url:$((port + 1))" "$@" --data-dir="$work/$name" \
    --cert-file="$data/$certificate.crt" --key-file="$data/$certificate.key" \
    --trusted-ca-file="$data/ca.crt" --client-cert-auth \
    --peer-cert-file="$data/$certificate.crt" --peer-key-file="$data/$certificate.key" \
    --peer-trusted-ca-file="$data/ca.crt" --peer-client-cert-auth
}

cluster="a=https://127.0.0.1:${ports[1]},b=https://127.0.0.1:${ports[3]}"
start a "${ports[0]}" p521 "$binnacle" store
start b "${ports[2]}" authority "$binnacle" store
for client in version1 p521 authority; do
  for port in "${ports[0]}" "${ports[2]}"; do
    for program in "$etcd/etcdctl" "$binnacle ctl"; do
      # shellcheck disable=SC2046,SC2086
      wait_until env ETCDCTL_API=3 $program --endpoints="https://127.0.0.1:$port" $(identity $client) put "$client" 1
      step "$client: $(basename "${program%% *}") -> binnacle store on $port"
    done
  done
done

api=https://127.0.0.1:${ports[4]}
"$binnacle" apiserver --etcd-servers="https://127.0.0.1:${ports[0]}" --etcd-cafile="$data/ca.crt" \
  --etcd-certfile="$data/version1.crt" --etcd-keyfile="$data/version1.key" \
  --bind-address=127.0.0.1 --secure-port="${ports[4]}" --client-ca-file="$data/ca.crt" \
  --tls-cert-file="$data/p521.crt" --tls-private-key-file="$data/p521.key" >"$work/api.log" 2>&1 &
for client in version1 p521 authority; do
  who() {
    kubectl --server="$api" --certificate-authority="$data/ca.crt" --client-certificate="$data/$client.crt" \
      --client-key="$data/$client.key" --kubeconfig=/dev/null auth whoami -o 'jsonpath={.status.userInfo.username}'
  }
  wait_until who
  [ "$(who)" = "$client" ] || fail "the API server takes $client for another user"
  step "$client: kubectl -> binnacle apiserver"
done
stop_jobs

cluster=
start etcd "${ports[0]}" p521 "$etcd/etcd"
for client in version1 p521; do
  # shellcheck disable=SC2046
  wait_until "$binnacle" ctl --endpoints="https://127.0.0.1:${ports[0]}" $(identity $client) put "$client" 1
  step "$client: binnacle ctl -> etcd"
done
refusal=$("$binnacle" ctl --cacert="$data/ca.crt" --cert="$data/version1.crt" --key="$data/encrypted.key" get a 2>&1) && exit 1
grep -q 'encrypted.*openssl pkey' <<<"$refusal" || fail "$refusal"
step "an encrypted key is refused with the way out"
finish
