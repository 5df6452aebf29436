#!/usr/bin/env bash
# `kubeadm init`, `join --control-plane`, `upgrade` and `reset` run our image in their static pods, as docs/guides/kubeadm.md says. Usage:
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

# The other machines run inside the first, and get its folder, their name and their address.
ours=$2 first=${3:-} script=$(realpath "$0")
cd "$work"
fail() { echo "static-pods: $*" >&2; tail -n 12 logs/*.log /var/log/pods/*/*/*.log >&2 || true; exit 1; }
programs=(etcd kube-apiserver kube-controller-manager kube-scheduler)
new_version=$(kubeadm version -o short)
old_version=${new_version%.*}.0

# usage: prepare NODE   Starts containerd with the image under four names, in both versions.
prepare() {
  node=$1
  start_node
  mkdir upper over patches
  mount -t overlay overlay -o lowerdir=/etc,upperdir=upper,workdir=over /etc
  rm -rf /etc/kubernetes
  tar -C "$ours" -c . | ctr --namespace k8s.io images import --base-name registry.example/binnacle - >/dev/null
  imported=$(ctr --namespace k8s.io images ls -q | grep /binnacle:)
  images=$(for version in "$old_version" "$new_version"; do
    kubeadm config images list --image-repository registry.example --kubernetes-version "$version" 2>logs/images.log
  done | sort -u)
  xargs ctr --namespace k8s.io images tag "$imported" <<<"$images" >/dev/null
  for program in "${programs[@]}"; do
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

run_kubeadm() { kubeadm "$@" >logs/kubeadm.log 2>&1 || fail "kubeadm $1 $2 has failed"; }

if [ -n "$first" ]; then
  prepare "$4"
  ip link add eth0 type veth peer name "$node" netns /proc/self/fd/9
  ip address add "$5/24" dev eth0
  ip link set eth0 up
  ip route add default dev eth0
  until [ -e "$first/ended" ]; do
    if [ -e "$first/$node.command" ]; then
      eval "$(<"$first/$node.command")"
      rm "$first/$node.command"
    fi
    sleep 0.2
  done
  exit
fi

# usage: on NODE LINE   Runs a line of this script on another machine, and waits for it.
on() {
  echo "$2" >command
  mv command "$1.command"
  while [ -e "$1.command" ]; do kill -0 "${machines[$1]}" 2>/dev/null || fail "on $1: ${2%% --*} has failed"; sleep 0.2; done
}

step "three machines"
exec 9</proc/self/ns/net
declare -A machines=()
for machine in second=192.168.8.2 third=192.168.8.3; do
  (KEEP='' in_new_machine "$script" "$ours" "$work" "${machine%=*}" "${machine#*=}") &
  machines[${machine%=*}]=$!
done
trap 'touch ended; wait "${machines[@]}" 2>/dev/null || true' EXIT
prepare first
ip link add uplink type bridge
ip address add 192.168.8.1/24 dev uplink
ip link set uplink up
for node in second third; do
  on $node true
  ip link set $node master uplink up
done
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
kubernetesVersion: $old_version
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
join=$(kubeadm token create --print-join-command --certificate-key "$key")
for node in second third; do
  on $node "with_kubelet ${join#kubeadm} --patches patches --skip-phases preflight"
done
wait_for_static_pods() {
  for pod in "${programs[@]/%/-first}" "${programs[@]/%/-second}" "${programs[@]/%/-third}"; do
    # kubectl 1.34 heeds only the last --for.
    for state in create condition=Ready; do
      kubectl wait -n kube-system --for=$state "pod/$pod" --timeout=180s >/dev/null || fail "$pod is not ready"
    done
  done
}
wait_for_static_pods
members() {
  kubectl exec -n kube-system etcd-first -- binnacle ctl --endpoints https://127.0.0.1:2379 --cacert /etc/kubernetes/pki/etcd/ca.crt \
    --cert /etc/kubernetes/pki/etcd/peer.crt --key /etc/kubernetes/pki/etcd/peer.key member list | grep -c ', started, .*, false$'
}
[ "$(members)" = 3 ] || fail "the store does not have three voting members"

step "a pod on two nodes, by way of the second API server"
kubectl taint node second node-role.kubernetes.io/control-plane- >/dev/null
for node in first second; do
  kubectl --server https://192.168.8.2:6443 run "on-$node" --image "$name" --overrides "{\"spec\": {\"nodeSelector\": {\"kubernetes.io/hostname\": \"$node\"}}}" >/dev/null
  kubectl wait --for=condition=Ready "pod/on-$node" --timeout=180s >/dev/null || fail "no pod runs on $node"
done

step "kubeadm upgrade from $old_version to $new_version"
# Preflight needs Kubernetes' pause image, and rejects a target two minor versions below the API server's.
upgrade=(--patches patches --skip-phases 'preflight,addon')
run_kubeadm upgrade apply "$new_version" --yes "${upgrade[@]}"
for node in second third; do
  step "kubeadm upgrade node on $node"
  on $node "run_kubeadm upgrade node ${upgrade[*]}"
done
wait_for_static_pods
kubectl get pods -n kube-system -o jsonpath='{range .items[*].spec.containers[0]}{.image} {.command}{"\n"}{end}' >upgraded
[ "$(grep -c ":$new_version " upgraded)" = 9 ] || fail "some static pods have the old image"
[ "$(grep -c '"--initial-cluster=[^,]*"' upgraded)" = 3 ] || fail "some members have the flags with which they joined"
[ "$(members)" = 3 ] || fail "the upgrade has changed the members"
for number in 1 2 3; do
  kubectl --server "https://192.168.8.$number:6443" label pod on-first "seen-by-$number=yes" >/dev/null
done
kubectl get pods -l seen-by-1,seen-by-2,seen-by-3 -o name | grep -q on-first || fail "the API servers have different data"

step "kubeadm reset takes the other members out"
for node in third second; do
  on $node "run_kubeadm reset phase remove-etcd-member"
done
[ "$(members)" = 1 ] || fail "a removed member is left"

step "a Deployment"
kubectl create deployment sleep --image "$name" --dry-run=client -o json |
  kubectl patch --local -f - -o json -p '{"spec": {"template": {"spec": {"nodeName": "first"}}}}' | kubectl create -f - >/dev/null
kubectl rollout status deployment sleep --timeout=180s >/dev/null || fail "the Deployment does not run"
step "all of it worked"
