#!/usr/bin/env bash
# Client libraries use `binnacle up` and a real kubelet, each with the kubeconfig as it was written. Usage:
# stacks.sh BINNACLE CLIENTS [STACK...], where CLIENTS is the folder that .ci/install fills. Without `deep` it has only
# the stack fabric8. node.sh says what else is needed.
#
# Each program of stacks/ prints a line for each thing that has worked. It finds the pod `web`, and calls `restart` to
# have the control plane killed and started again.
set -euo pipefail
stacks=$(realpath "$(dirname "$0")/stacks")

# shellcheck source=tests/clients/node.sh
source "$(dirname "$0")/node.sh"
if [ "${1:-}" != --inside ]; then
  PATH="$(realpath "$2")/kubernetes/bin:$PATH"
  in_new_machine "$0" "$(realpath "$1")" "$(realpath "$2")" "${@:3}"
fi

binnacle=$2 clients=$3 address=10.123.0.1 node=worker
shift 3
cd "$work"

# By stack: its command, and the lines that it prints. A library that has no such function lacks the line.
declare -A commands=(
  [fabric8]="$clients/bin/fabric8-suite"
  [java]="$clients/bin/official-suite"
  [java-operator]="$clients/bin/operator-suite"
  [javascript]="$clients/javascript/bin/node $clients/javascript/client.js"
  [kube-rs]="$clients/rust/debug/kube-rs-suite"
  [kr8s]="$clients/stacks/bin/python $stacks/with_kr8s.py"
  [ruby]="ruby $stacks/kubeclient.rb"
  [browser]="$stacks/browser.sh"
  [ansible]="$stacks/ansible.sh $clients/stacks"
)
declare -A expected=(
  [fabric8]="log exec forward leads created applied deleted"
  [java]="log exec forward leads created applied deleted"
  [java-operator]="leads created applied deleted"
  [javascript]="log exec forward created applied deleted"
  [kube-rs]="log exec forward created applied deleted"
  [kr8s]="log exec forward created patched deleted"
  [ruby]="log created applied deleted"
  [browser]="log exec forward created"
  [ansible]="log exec created applied deleted"
)
declare -A lines=(
  [log]="log: serves" [exec]="exec: out, status 7" [forward]="forward: hello" [leads]="leads"
  [created]="added: soup" [applied]="updated: crème brûlée" [patched]="updated: crème brûlée" [deleted]="deleted"
)

until_it_works() {
  local begun=$SECONDS
  until "$@" >last 2>&1; do
    [ $((SECONDS - begun)) -lt 120 ] || { tail -n 12 last logs/*.log >&2; echo "never worked: $*" >&2; exit 1; }
    sleep 0.2
  done
}

start_node
ip link add uplink type bridge
ip address add $address/24 dev uplink
ip link set uplink up

mkdir bin
cat >bin/restart <<END
#!/bin/sh
cd "$work"
# After this write the version of every watch is older than the next start's cache, as in a busy cluster.
[ ! -e up.pid ] || { kubectl annotate --overwrite namespace default restart=\$\$ >/dev/null; kill -9 "\$(cat up.pid)"; }
flock up.lock true
flock --no-fork up.lock "$binnacle" up --dir cluster --advertise $address --nodes 0 --status-page off \
  </dev/null >>logs/binnacle.log 2>&1 &
echo \$! >up.pid
for _ in \$(seq 600); do kubectl get --raw /readyz >/dev/null 2>&1 && exit; sleep 0.2; done
exit 1
END
chmod +x bin/restart
export PATH=$work/bin:$PATH KUBECONFIG=$work/cluster/admin.kubeconfig HOME=$work LC_ALL=C.UTF-8
restart

"$binnacle" node-config --dir "$work" | sh >logs/node-config.log
kubelet_settings >>kubelet.yaml
read -ra kubelet < <(tail -1 logs/node-config.log)
"${kubelet[@]}" --cert-dir certificates --node-ip $address >logs/kubelet.log 2>&1 &
until_it_works kubectl run web --image "$name" -- \
  sh -c 'echo serves; echo hello >/tmp/index.html; exec httpd -f -p 8080 -h /tmp'
until_it_works kubectl exec web -- wget -qO- http://localhost:8080/

passed=0 failed=0
for stack in ${*:-${!commands[@]}}; do
  for line in ${expected[$stack]}; do echo "${lines[$line]}"; done >expected
  # shellcheck disable=SC2086 # a command with its arguments
  if timeout --foreground 240 ${commands[$stack]} >said 2>"logs/$stack.log" </dev/null && cmp -s expected said; then
    echo "$stack: ${expected[$stack]} ($SECONDS s)"
    passed=$((passed + 1))
  else
    echo "$stack FAILED"
    diff expected said || true
    tail -n 30 "logs/$stack.log"
    failed=$((failed + 1))
  fi
  kubectl delete configmap,lease menu --ignore-not-found >/dev/null
done
echo "$passed passed, $failed failed"
[ "$failed" = 0 ]
