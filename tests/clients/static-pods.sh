#!/usr/bin/env bash
# `kubeadm init` runs our image in its static pods, as docs/kubeadm.md says. Usage: static-pods.sh IMAGE FOLDER, where IMAGE
# is the folder that `cargo xtask dist` makes, and FOLDER has kubeadm, kubelet and kubectl. node.sh says what it needs.
# Ends with a non-zero status at the first thing that does not work.
set -euo pipefail
step() { printf 'static-pods: %s (%s s)\n' "$*" "$SECONDS"; }

# shellcheck source=tests/clients/node.sh
source "$(dirname "$0")/node.sh"
if [ "${1:-}" != --inside ]; then
  PATH="$(realpath "$2"):$PATH"
  in_new_machine "$0" "$(realpath "$1")"
fi

ours=$2 node=first
cd "$work"
fail() { echo "static-pods: $*" >&2; tail -n 12 logs/*.log /var/log/pods/*/*/*.log >&2 || true; exit 1; }
start_node
mkdir upper over patches
mount -t overlay overlay -o lowerdir=/etc,upperdir=upper,workdir=over /etc
rm -rf /etc/kubernetes
ip link add uplink type bridge
ip address add 192.168.8.1/24 dev uplink
ip link set uplink up
ip route add default dev uplink
cat >init.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 192.168.8.1}
nodeRegistration: {criSocket: "unix:///run/containerd/containerd.sock", taints: []}
patches: {directory: $work/patches}
# Preflight pulls images, and the add-ons need those of others.
skipPhases: [preflight, addon]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short)
imageRepository: registry.example
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
$(kubelet_settings)
END

step "the image under four names"
tar -C "$ours" -c . | ctr --namespace k8s.io images import --base-name registry.example/binnacle - >/dev/null
imported=$(ctr --namespace k8s.io images ls -q | grep /binnacle:)
for program in etcd kube-apiserver kube-controller-manager kube-scheduler; do
  ctr --namespace k8s.io images tag "$imported" "$(kubeadm config images list --config init.yaml | grep "/$program:")" >/dev/null
  echo 'spec: {securityContext: {runAsUser: 0, runAsGroup: 0}}' >"patches/$program.yaml"
done

step "kubeadm init"
kubeadm init --config init.yaml >logs/kubeadm.log 2>&1 &
init=$!
# What systemd would do.
until grep -q 'wait-control-plane' logs/kubeadm.log; do
  kill -0 $init 2>/dev/null || fail "kubeadm has ended early"
  sleep 0.2
done
kubelet --kubeconfig /etc/kubernetes/kubelet.conf --config /var/lib/kubelet/config.yaml >logs/kubelet.log 2>&1 &
wait $init || fail "kubeadm init has failed"

step "a Deployment"
export KUBECONFIG=/etc/kubernetes/admin.conf
kubectl create deployment sleep --image "$name" >/dev/null
kubectl rollout status deployment sleep --timeout=180s >/dev/null || fail "the Deployment does not run"
for program in etcd kube-apiserver kube-controller-manager kube-scheduler; do
  kubectl wait -n kube-system --for=create --for=condition=Ready "pod/$program-$node" --timeout=180s >/dev/null ||
    fail "$program is not ready"
done
step "all of it worked"
