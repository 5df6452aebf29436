#!/usr/bin/env bash
# `kubeadm init`, `join --control-plane`, `upgrade` and `reset` run our image in their static pods, as docs/guides/kubeadm.md says. Usage:
# static-pods.sh IMAGE FOLDER, where IMAGE is the folder that `cargo xtask dist` makes, and FOLDER has kubeadm, kubelet and
# kubectl. tests/testbed/README.md says what it needs.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
PATH=$(realpath "$2"):$PATH ours=$(realpath "$1")
cd "$work"

programs=(etcd kube-apiserver kube-controller-manager kube-scheduler)
new_version=$(kubeadm version -o short)
old_version=${new_version%.*}.0

kubectl() { on first kubectl "$@"; }

# usage: prepare NODE ADDRESS   Adds a node that has the image under four names, in both versions.
prepare() {
  local ctr=(on "$1" ctr --namespace k8s.io images) images
  add_node "$1" "$2"
  on "$1" sh -c 'rm -rf /etc/kubernetes && ip route add default dev eth0'
  tar -C "$ours" -c . | "${ctr[@]}" import --base-name registry.example/binnacle - >/dev/null
  mapfile -t images < <(for version in "$old_version" "$new_version"; do
    on "$1" kubeadm config images list --image-repository registry.example --kubernetes-version "$version" 2>images.log
  done | sort -u)
  "${ctr[@]}" tag "$("${ctr[@]}" ls -q | grep /binnacle:)" "${images[@]}" >/dev/null
}

# usage: run_kubeadm NODE ARGUMENT...
run_kubeadm() { on "$1" kubeadm "${@:2}" >"$1-kubeadm.log" 2>&1 || fail "kubeadm $2 has failed on $1"; }

# usage: with_kubelet NODE ARGUMENT...   Runs kubeadm, and starts the kubelet when systemd would.
with_kubelet() {
  run_kubeadm "$@" &
  local kubeadm=$!
  wait_until sh -c "grep 'Starting the kubelet' $1-kubeadm.log || ! kill -0 $kubeadm"
  on "$1" kubelet --bootstrap-kubeconfig /etc/kubernetes/bootstrap-kubelet.conf --kubeconfig /etc/kubernetes/kubelet.conf \
    --config /var/lib/kubelet/config.yaml --cgroup-root "/${work##*/}/$1" >"$1-kubelet.log" 2>&1 &
  wait $kubeadm
}

step "three machines"
create_switch 192.168.8.254
prepare first 192.168.8.1
prepare second 192.168.8.2
prepare third 192.168.8.3
mkdir patches
for program in "${programs[@]}"; do
  echo 'spec: {securityContext: {runAsUser: 0, runAsGroup: 0}}' >"patches/$program.yaml"
done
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
$(print_kubelet_settings first)
END

step "kubeadm init"
with_kubelet first init --config init.yaml --upload-certs
export KUBECONFIG=/etc/kubernetes/admin.conf

step "kubeadm join --control-plane"
read -ra join < <(on first kubeadm token create --print-join-command --certificate-key "$key")
for node in second third; do
  with_kubelet $node "${join[@]:1}" --patches patches --skip-phases preflight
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
  kubectl --server https://192.168.8.2:6443 run "on-$node" --image "$busybox" --overrides "{\"spec\": {\"nodeSelector\": {\"kubernetes.io/hostname\": \"$node\"}}}" >/dev/null
  kubectl wait --for=condition=Ready "pod/on-$node" --timeout=180s >/dev/null || fail "no pod runs on $node"
done

step "kubeadm upgrade from $old_version to $new_version"
# Preflight needs Kubernetes' pause image, and rejects a target two minor versions below the API server's.
upgrade=(--patches patches --skip-phases 'preflight,addon')
run_kubeadm first upgrade apply "$new_version" --yes "${upgrade[@]}"
for node in second third; do
  step "kubeadm upgrade node on $node"
  run_kubeadm $node upgrade node "${upgrade[@]}"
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
  run_kubeadm $node reset phase remove-etcd-member
done
[ "$(members)" = 1 ] || fail "a removed member is left"

step "a Deployment"
kubectl create deployment sleep --image "$busybox" --dry-run=client -o json |
  kubectl patch --local -f - -o json -p '{"spec": {"template": {"spec": {"nodeName": "first"}}}}' | kubectl create -f - >/dev/null
kubectl rollout status deployment sleep --timeout=180s >/dev/null || fail "the Deployment does not run"
finish
