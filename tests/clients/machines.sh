#!/usr/bin/env bash
# Three machines join by the commands of docs/guides/machines.md, and a real kubelet runs a pod. Each machine is cut off in turn,
# then upgraded under load, and the keys are rotated. Usage: machines.sh BINNACLE [FOLDER of kubelet and kubectl].
# With BINNACLE_OLD, the machines run that program until the upgrade. tests/testbed/README.md says what the script needs.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
PATH=${2:+$(realpath "$2"):}$PATH
new=$(realpath "$1") node=worker
offer "${BINNACLE_OLD:-$1}" binnacle
cd "$work"

# usage: at N COMMAND...   Runs it on that member's host, in the directory where `up` runs.
at() { on "m$1" env -C "m$1/home" KUBECONFIG=binnacle-data/admin.kubeconfig "${@:2}"; }
k() { at "$1" kubectl --request-timeout 10s "${@:2}"; }
servers() { k "$1" get endpointslice kubernetes -o 'jsonpath={range .endpoints[*]}{.addresses[0]}{"\n"}{end}' | sort | paste -sd,; }
# usage: up N FLAG...   Leaves it running.
up() { at "$1" binnacle up "${@:2}" >"m$1.log" 2>&1 & }
ready() { wait_for_up "m$1.log"; }
# usage: changes COMMAND...   Waits for another output than it has now.
changes() {
  local before
  eventually '^[0-9]' "$@"
  before=$(cat last)
  differs() { local now && now=$("$@") && [ "$now" != "$before" ] && echo differs; }
  eventually '^differs$' differs "$@"
}

create_switch 192.168.7.254
add_node $node 192.168.7.9
# The fourth and the fifth make another cluster.
for n in 1 2 3 4 5; do add_host "m$n" "192.168.7.$n"; done

step "three commands"
up 1 --advertise 192.168.7.1 --nodes 2
ready 1
read -ra join < <(grep 'binnacle up --join' m1.log)
for n in 2 3; do up "$n" "${join[@]:2}"; done
for n in 2 3; do ready "$n"; done
eventually 'leads; 3 of 3 members answer' at 3 binnacle doctor
eventually 'the clocks of the members agree' at 3 binnacle doctor
eventually '^192.168.7.1,192.168.7.2,192.168.7.3$' servers 2

step "the store wants a certificate on both of its ports"
wants_certificates() {
  for port in 2379 2380; do
    bash -c "exec 3<>/dev/tcp/192.168.7.$1/$port" || fail "nothing listens on $port"
    for url in "http://192.168.7.$1" "https://192.168.7.$1" http://127.0.0.1; do
      ! at "$1" curl -sfk --max-time 10 "$url:$port/version" || fail "$url:$port answers anybody"
    done
  done
}
wants_certificates 1

step "a certificate is made to end tomorrow"
pki=m2/home/binnacle-data/pki/store
openssl x509 -x509toreq -copy_extensions copyall -in $pki/member.crt -key $pki/member.key 2>/dev/null |
  openssl x509 -req -copy_extensions copyall -CA $pki/ca.crt -CAkey $pki/ca.key -days 1 -out short.crt 2>/dev/null
mv short.crt $pki/member.crt

step "a kubelet joins through its proxy, and runs a pod"
configure_node() {
  script() { at 1 binnacle node-config --dir "$work/node" >node.sh && echo written; }
  eventually written script
  on $node sh node.sh >node-config.log
  # The taint keeps the pods of simulated nodes away. The script of this release keeps these lines.
  grep -q registerWithTaints node/kubelet.yaml || { print_kubelet_settings $node; echo 'registerWithTaints: [{key: real, effect: NoSchedule}]'; } >>node/kubelet.yaml
}
start_kubelet() {
  read -ra kubelet < <(tail -1 node-config.log)
  on $node sh -c 'echo $$ >kubelet.pid; exec "$@"' - "${kubelet[@]}" \
    --cert-dir "$work/node/pki" --node-ip 192.168.7.9 >>kubelet.log 2>&1 &
}
configure_node
read -ra proxy < <(grep '^ *binnacle ' node-config.log)
on $node "${proxy[@]}" >proxy.log 2>&1 &
start_kubelet
eventually "^$node +Ready" k 1 get node $node
cat >m1/home/pod.yaml <<END
apiVersion: v1
kind: Pod
metadata: {name: server}
spec:
  nodeName: $node
  tolerations: [{operator: Exists}]
  containers:
  - name: server
    image: $busybox
    command: [sh, -c, 'cat /proc/sys/kernel/random/uuid >/tmp/index.html; exec httpd -f -p 2580 -h /tmp']
    ports: [{containerPort: 2580}]
END
eventually 'created|unchanged|configured' k 1 apply -f pod.yaml
eventually '^10[.]124[.]' k 1 get pod server -o 'jsonpath={.status.podIP}'
pod_url=http://$(cat last):2580/
eventually '^[0-9a-f-]{36}$' curl -s --max-time 10 "$pod_url"
page=$(cat last)
# usage: node_works N   The kubelet reports, that member reaches it, and the pod's first container still serves.
node_works() {
  changes k "$1" get lease -n kube-node-lease $node -o 'jsonpath={.spec.renewTime}'
  eventually "^$page" k "$1" exec server -- cat /tmp/index.html
  eventually "^$page" curl -s --max-time 10 "$pod_url"
}

for lost in 1 2 3; do
  step "machine $lost is cut off"
  other=$((lost % 3 + 1))
  unplug "m$lost"
  eventually 'created|exists' k $other create deployment "web-$lost" --image registry.example/web --replicas 2
  eventually '^2$' k $other get deployment "web-$lost" -o 'jsonpath={.status.readyReplicas}'
  node_works $other
  eventually "^$(printf '192.168.7.%s\n' 1 2 3 | grep -v "$lost\$" | paste -sd,)\$" servers $other
  eventually "at https://192.168.7.$lost:2380 does not answer" at $other binnacle doctor
  eventually 'no member leads' at $lost binnacle doctor
  plug "m$lost"
  eventually '^2$' k $lost get deployment "web-$lost" -o 'jsonpath={.status.readyReplicas}'
done
eventually '^192.168.7.1,192.168.7.2,192.168.7.3$' servers 1

step "the certificate has been renewed"
eventually 'will not expire' openssl x509 -checkend $((300 * 86400)) -in $pki/member.crt

step "each member is upgraded while a client writes"
cp m1/home/binnacle-data/pki/{ca.crt,admin.crt,admin.key} .
# Prints the status of the answer, or of curl.
write() {
  on $node curl -s -o /dev/null -w '%{http_code} %{exitcode}' --max-time 10 --cacert ca.crt --cert admin.crt --key admin.key \
    --json "{\"metadata\": {\"name\": \"$1\"}}" https://127.0.0.1:6442/api/v1/namespaces/default/configmaps || true
}
touch writes
(for ((count = 1; ; count++)); do echo "configmap/load-$count $(write "load-$count")" >>writes; sleep 0.2; done) &
load=$!
acknowledged() { grep -c ' 201 0$' writes; }
offer "$new" binnacle
for n in 1 2 3; do
  changes acknowledged
  stop_process "$(cat "m$n/home/binnacle-data/lock")" "m$n"
  changes acknowledged
  rm "m$n.log"
  up "$n"
  ready "$n"
  eventually 'leads; 3 of 3 members answer' at "$n" binnacle doctor
done

step "doctor names a webhook that does not answer"
cat >m1/home/webhook.yaml <<END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: guard}
webhooks:
- {name: url.example.com, clientConfig: {url: "https://192.168.7.4:1"}, sideEffects: None, admissionReviewVersions: [v1]}
- name: service.example.com
  clientConfig: {service: {namespace: default, name: kubernetes}, caBundle: $(base64 -w0 m1/home/binnacle-data/pki/ca.crt)}
  sideEffects: None
  admissionReviewVersions: [v1]
- name: untrusted.example.com
  clientConfig: {url: "https://192.168.7.1:6443"}
  sideEffects: None
  admissionReviewVersions: [v1]
END
eventually 'created|unchanged|configured' k 1 apply -f webhook.yaml
eventually 'm1 cannot reach the webhook url.example.com: 192.168.7.4:1' at 1 binnacle doctor
grep -q 'untrusted.example.com: .*certificate' last || fail "a webhook with a wrong certificate counts as reachable"
! grep service.example.com last || fail "a Service with a ready endpoint counts as unreachable"
eventually 'deleted|NotFound' k 1 delete -f webhook.yaml

step "the CA and the key of service accounts are rotated, and a member is cut off meanwhile"
eventually '^ey' k 1 create token default
token=$(cat last)
as_account() { at 3 kubectl --request-timeout 10s --kubeconfig /dev/null --server https://192.168.7.3:6443 \
  --certificate-authority "$work/ca.crt" --token "$token" auth whoami; }
# The other command waits for the same things.
at 2 binnacle rotate service-account-key >rotate.log 2>&1 &
rotating=$!
eventually 'rotate ca --finish' at 1 binnacle rotate ca
wait $rotating || true
eventually 'pods may have tokens of the old key' at 2 binnacle rotate service-account-key
eventually 'system:serviceaccount:default:default' as_account
changes acknowledged
stop_process $load
eventually "system:node:$node is connected with a certificate of the old CA" at 1 binnacle rotate ca
eventually "^$page" k 2 exec server -- cat /tmp/index.html
configure_node
stop_process "$(<kubelet.pid)" $node
start_kubelet
unplug m3
eventually 'A rotation needs every member' at 1 binnacle rotate ca --finish
plug m3
eventually '^3/3|no rotation' at 1 binnacle rotate ca --finish
eventually '^3/3' at 2 binnacle rotate service-account-key --now
eventually '^401' write late
eventually 'Unauthorized' as_account
node_works 3

step "no write was refused, and every member has the $(acknowledged) that were acknowledged"
# 60: curl has refused the server's certificate.
! grep -E ' (401|403) | 60$' writes || fail "writes were refused"
missing() { k "$1" get configmaps -o name >stored && { awk '$2 == 201 {print $1}' writes | grep -cvxFf stored; }; }
for n in 1 2 3; do eventually '^0$' missing "$n"; done

step "a member on loopback grows while it runs"
up 4
ready 4
eventually 'binnacle up --join' at 4 binnacle member advertise 192.168.7.4
read -ra join < <(grep 'binnacle up --join' last)
up 5 "${join[@]:2}"
ready 5
eventually '^192.168.7.4,192.168.7.5$' servers 4
wants_certificates 4
finish
