#!/usr/bin/env bash
# Client libraries use `binnacle up` and a real kubelet, each with the kubeconfig as it was written. Usage:
# stacks.sh BINNACLE CLIENTS [STACK...], where CLIENTS is the folder that .ci/install fills. Without `deep` it has only
# the stack fabric8. tests/testbed/README.md says what else is needed.
#
# Each program of stacks/ prints a line for each thing that has worked. It finds the pod `web`, and calls `restart` to
# have the control plane killed and started again.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
stacks=$(realpath "$(dirname "$0")/stacks") binnacle=$(realpath "$1") clients=$(realpath "$2") address=10.123.0.1
PATH=$clients/kubernetes/bin:$PATH
shift 2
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

create_switch $address
add_node worker 10.123.0.2

cat >bin/restart <<END
#!$BASH
source "$testbed/lib.sh"
work=$work
cd "$work"
# After this write the version of every watch is older than the next start's cache, as in a busy cluster.
[ ! -e up.pid ] || { kubectl annotate --overwrite namespace default restart=\$\$ >/dev/null; kill -9 "\$(cat up.pid)"; }
flock up.lock true
flock --no-fork up.lock "$binnacle" up --dir cluster --advertise $address --nodes 0 --status-page off \
  </dev/null >>binnacle.log 2>&1 &
echo \$! >up.pid
wait_until kubectl get --raw /readyz
END
chmod +x bin/restart
export KUBECONFIG=$work/cluster/admin.kubeconfig LC_ALL=C.UTF-8
restart

"$binnacle" node-config --dir "$work" | on worker sh >node-config.log
print_kubelet_settings worker >>kubelet.yaml
read -ra kubelet < <(tail -1 node-config.log)
on worker "${kubelet[@]}" --cert-dir certificates --node-ip 10.123.0.2 >kubelet.log 2>&1 &
wait_until kubectl run web --image "$busybox" -- \
  sh -c 'echo serves; echo hello >/tmp/index.html; exec httpd -f -p 8080 -h /tmp'
wait_until kubectl exec web -- wget -qO- http://localhost:8080/

for stack in ${*:-${!commands[@]}}; do
  for line in ${expected[$stack]}; do echo "${lines[$line]}"; done >expected
  # shellcheck disable=SC2086 # a command with its arguments
  if timeout --foreground 240 ${commands[$stack]} >said 2>"$stack.log" </dev/null && cmp -s expected said; then
    step "$stack: ${expected[$stack]}"
  else
    count_failure "$stack"
    diff expected said || true
    tail -n 30 "$stack.log"
  fi
  kubectl delete configmap,lease menu --ignore-not-found >/dev/null
done
finish
