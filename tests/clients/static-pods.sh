#!/usr/bin/env bash
# `kubeadm init`, `join --control-plane` and `reset` run our image in their static pods, as docs/guides/kubeadm.md says. Usage:
# static-pods.sh IMAGE FOLDER, where IMAGE is the folder that `cargo xtask dist` makes, and FOLDER has kubeadm, kubelet and
# kubectl. node.sh says what it needs.
# Ends with a non-zero status at the first thing that does not work.
set -euo pipefail
step() { printf 'static-pods: %s (%s s)\n' "$*" "$SECONDS"; }

# shellcheck source=tests/clients/node.sh
source "$(dirname "$0")/node.sh"
if [ "${1:-}" != --inside ]; then
  PATH="$(realpath "$2"):$PATH"
  in_new_machine "$0" "$(realpath "$1")"
fi

# The second machine runs inside the first, and gets its folder.
ours=$2 first=${3:-} script=$(realpath "$0")
cd "$work"
fail() { echo "static-pods: $*" >&2; tail -n 12 logs/*.log /var/log/pods/*/*/*.log >&2 || true; exit 1; }
programs=(etcd kube-apiserver kube-controller-manager kube-scheduler)

# usage: prepare NODE   Starts containerd with the image under four names.
prepare() {
  node=$1
  start_node
  mkdir upper over patches
  mount -t overlay overlay -o lowerdir=/etc,upperdir=upper,workdir=over /etc
  rm -rf /etc/kubernetes
  tar -C "$ours" -c . | ctr --namespace k8s.io images import --base-name registry.example/binnacle - >/dev/null
  imported=$(ctr --namespace k8s.io images ls -q | grep /binnacle:)
  images=$(kubeadm config images list --image-repository registry.example --kubernetes-version "$(kubeadm version -o short)" 2>logs/images.log)
  for program in "${programs[@]}"; do
    ctr --namespace k8s.io images tag "$imported" "$(grep "/$program:" <<<"$images")" >/dev/null
    echo 'spec: {securityContext: {runAsUser: 0, runAsGroup: 0}}' >"patches/$program.yaml"
  done
}

# usage: with_kubelet ARGUMENT...   Runs kubeadm, and starts the kubelet when systemd would.
with_kubelet() {
  kubeadm "$@" >logs/kubeadm.log 2>&1 &
  local kubeadm=$!
  until grep -qs 'Starting the kubelet' logs/kubeadm.log; do
    kill -0 $kubeadm 2>/dev/null || fail "kubeadm $1 has ended early"
    sleep 0.2
  done
  kubelet --bootstrap-kubeconfig /etc/kubernetes/bootstrap-kubelet.conf --kubeconfig /etc/kubernetes/kubelet.conf \
    --config /var/lib/kubelet/config.yaml --cgroup-root "/$group" >logs/kubelet.log 2>&1 &
  wait $kubeadm || fail "kubeadm $1 has failed"
}

if [ -n "$first" ]; then
  told() { until [ -e "$first/$1" ]; do [ ! -e "$first/ended" ] || exit 1; sleep 0.2; done; }
  prepare second
  ip link add eth0 type veth peer name second netns /proc/self/fd/9
  ip address add 192.168.8.2/24 dev eth0
  ip link set eth0 up
  ip route add default dev eth0
  touch "$first/prepared"
  told join
  read -ra join <"$first/join"
  with_kubelet "${join[@]:1}" --patches patches --skip-phases preflight
  touch "$first/joined"
  told reset
  kubeadm reset phase remove-etcd-member >logs/reset.log 2>&1 || fail "kubeadm reset has failed"
  exit
fi

step "two machines"
exec 9</proc/self/ns/net
(KEEP='' in_new_machine "$script" "$ours" "$work") &
second=$!
trap 'touch ended; wait $second 2>/dev/null || true' EXIT
second_has() { until [ -e "$1" ]; do kill -0 $second 2>/dev/null || fail "the second machine has failed"; sleep 0.2; done; }
prepare first
second_has prepared
ip link add uplink type bridge
ip address add 192.168.8.1/24 dev uplink
ip link set uplink up
ip link set second master uplink up
ip route add default dev uplink
key=$(kubeadm certs certificate-key)
cat >init.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 192.168.8.1}
nodeRegistration: {criSocket: "unix:///run/containerd/containerd.sock", taints: []}
certificateKey: $key
patches: {directory: $work/patches}
# Preflight pulls images, and the add-ons need those of others.
skipPhases: [preflight, addon]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short)
imageRepository: registry.example
controlPlaneEndpoint: 192.168.8.1:6443
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
$(kubelet_settings)
END

step "kubeadm init"
with_kubelet init --config init.yaml --upload-certs
export KUBECONFIG=/etc/kubernetes/admin.conf

step "kubeadm join --control-plane"
kubeadm token create --print-join-command --certificate-key "$key" >join.new
mv join.new join
second_has joined
for pod in "${programs[@]/%/-first}" "${programs[@]/%/-second}"; do
  # kubectl 1.34 heeds only the last --for.
  for state in create condition=Ready; do
    kubectl wait -n kube-system --for=$state "pod/$pod" --timeout=180s >/dev/null || fail "$pod is not ready"
  done
done
members() {
  kubectl exec -n kube-system etcd-first -- binnacle ctl --endpoints https://127.0.0.1:2379 --cacert /etc/kubernetes/pki/etcd/ca.crt \
    --cert /etc/kubernetes/pki/etcd/peer.crt --key /etc/kubernetes/pki/etcd/peer.key member list | grep -c ', started, .*, false$'
}
[ "$(members)" = 2 ] || fail "the store has not two voting members"

step "a pod on each node, by way of the second API server"
kubectl taint node second node-role.kubernetes.io/control-plane- >/dev/null
for node in first second; do
  kubectl --server https://192.168.8.2:6443 run "on-$node" --image "$name" --overrides "{\"spec\": {\"nodeSelector\": {\"kubernetes.io/hostname\": \"$node\"}}}" >/dev/null
  kubectl wait --for=condition=Ready "pod/on-$node" --timeout=180s >/dev/null || fail "no pod runs on $node"
done

step "kubeadm reset takes the second member out"
touch reset
wait $second || fail "the second machine has failed"
[ "$(members)" = 1 ] || fail "the second member is left"

step "a Deployment"
kubectl create deployment sleep --image "$name" --dry-run=client -o json |
  kubectl patch --local -f - -o json -p '{"spec": {"template": {"spec": {"nodeName": "first"}}}}' | kubectl create -f - >/dev/null
kubectl rollout status deployment sleep --timeout=180s >/dev/null || fail "the Deployment does not run"
step "all of it worked"
