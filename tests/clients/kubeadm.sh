#!/usr/bin/env bash
# kubeadm makes a control plane of our four programs. Usage: kubeadm.sh BINNACLE FOLDER [KEY ALGORITHM], where the folder
# has kubeadm and kubectl. Needs root. The commands and probes of the static pods run as kubeadm has written them, but
# without a kubelet, in namespaces of their own. Ends with a non-zero status at the first thing that does not work.
set -euo pipefail
step() { printf 'kubeadm: %s (%s s)\n' "$*" "$SECONDS"; }

if [ "${1:-}" != --inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir "$work/bin"
  for name in etcd kube-apiserver kube-controller-manager kube-scheduler; do ln -s "$(realpath "$1")" "$work/bin/$name"; done
  PATH="$work/bin:$(realpath "$2"):$PATH" unshare --mount --propagation private --net --uts --pid --fork --kill-child \
    --mount-proc "$BASH" "$0" --inside "$work" "${3:-RSA-2048}"
  exit
fi

cd "$2"
fail() { echo "kubeadm: $*" >&2; tail -n 12 ./*.log >&2 || true; exit 1; }
# Repeats a command until it succeeds, for three minutes at most.
until_it_works() {
  local begun=$SECONDS
  until "$@" >last 2>&1 </dev/null; do
    [ $((SECONDS - begun)) -lt 180 ] || { cat last >&2; fail "never worked: $*"; }
    sleep 0.3
  done
}
prints() { [[ $("${@:2}") == *$1* ]]; }
phase() { kubeadm init phase "$@" --config init.yaml >last 2>&1 || { cat last >&2; fail "phase $* has failed"; }; }
# usage: of_pod NAME JSONPATH
of_pod() { kubectl label --local -f "/etc/kubernetes/manifests/$1.yaml" read=yes -o "jsonpath=$2"; }

mkdir -p upper over lib
mount -t overlay overlay -o lowerdir=/etc,upperdir=upper,workdir=over /etc
mount --bind lib /var/lib
rm -rf /etc/kubernetes
hostname first
ip link set lo up
ip link add uplink type bridge
ip address add 192.168.8.1/24 dev uplink
ip link set uplink address 02:00:00:00:00:01 up
ip route add default dev uplink
token=07401b.f395accd246ae52d
cat >init.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens: [{token: $token}]
localAPIEndpoint: {advertiseAddress: 192.168.8.1}
nodeRegistration: {criSocket: "unix:///run/containerd/containerd.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short)
controlPlaneEndpoint: 192.168.8.1:6443
encryptionAlgorithm: $3
networking: {podSubnet: 10.244.0.0/16}
END

step "certificates, kubeconfigs and static pods"
phase certs all
phase kubeconfig all
phase etcd local
phase control-plane all
programs=(etcd kube-apiserver kube-controller-manager kube-scheduler)
for name in "${programs[@]}"; do
  mapfile -t command < <(of_pod "$name" '{range .spec.containers[0].command[*]}{@}{"\n"}{end}')
  "${command[@]}" >"$name.log" 2>&1 &
done

step "their probes"
for name in "${programs[@]}"; do
  port=$(of_pod "$name" '{.spec.containers[0].ports[0].containerPort}')
  for probe in startup liveness readiness; do
    get=".spec.containers[0].${probe}Probe.httpGet"
    url=$(of_pod "$name" "{$get.scheme}://{$get.host}:$port{$get.path}")
    [[ $url == :* ]] || until_it_works curl -sfk --max-time 10 "$url"
  done
done

step "the other phases of init"
export KUBECONFIG=/etc/kubernetes/super-admin.conf
# What the kubelet would do.
echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "first", "labels": {"kubernetes.io/hostname": "first"}}}' |
  kubectl create -f - >/dev/null
mkdir -p /var/lib/kubelet
phase upload-config all
phase upload-certs --upload-certs
key=$(tail -1 last)
phase mark-control-plane
phase bootstrap-token
phase addon all
export KUBECONFIG=/etc/kubernetes/admin.conf

step "what controllers and scheduler make of it"
until_it_works prints 10.244.0.0/24 kubectl get node first -o 'jsonpath={.spec.podCIDR}'
pods() { kubectl get pods -n kube-system -l k8s-app=kube-dns -o "jsonpath=$1"; }
until_it_works prints kube-api-access- pods '{.items[*].spec.volumes[*].name}'
until_it_works prints Unschedulable pods '{.items[*].status.conditions[*].reason}'
admin() { kubectl config view --raw -o "jsonpath={.users[0].user.client-$1-data}" | base64 -d; }
admin certificate >admin.crt && admin key >admin.key
until_it_works prints process_cpu_seconds_total curl -sk --cert admin.crt --key admin.key https://127.0.0.1:10257/metrics
prints Forbidden curl -sk https://127.0.0.1:10257/metrics || fail "anybody may read the controllers' metrics"

step "a second machine discovers the cluster by the token, and gets its keys and a kubelet's certificate"
until_it_works prints jws-kubeconfig-07401b kubectl get configmap cluster-info -n kube-public -o yaml
hash=$(openssl x509 -pubkey -noout -in /etc/kubernetes/pki/ca.crt | openssl pkey -pubin -outform der | sha256sum | cut -d' ' -f1)
mkdir second
unshare --mount sh -c 'mount --bind second /etc/kubernetes && exec "$@"' - kubeadm join phase control-plane-prepare all \
  192.168.8.1:6443 --token $token --discovery-token-ca-cert-hash "sha256:$hash" --control-plane --certificate-key "$key" \
  --node-name second --apiserver-advertise-address 192.168.8.2 >join.log 2>&1 || fail "join has failed"
cmp second/pki/ca.key /etc/kubernetes/pki/ca.key
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /O=system:nodes/CN=system:node:second \
  -keyout node.key -out node.csr 2>/dev/null
cat >request.yaml <<END
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: second}
spec:
  signerName: kubernetes.io/kube-apiserver-client-kubelet
  usages: [digital signature, client auth]
  request: $(base64 -w0 node.csr)
END
kubectl --kubeconfig /dev/null --server https://192.168.8.1:6443 --certificate-authority second/pki/ca.crt --token $token \
  create --validate=false -f request.yaml >/dev/null
signed() { kubectl get csr second -o 'jsonpath={.status.certificate}' | base64 -d | openssl verify -CAfile second/pki/ca.crt; }
until_it_works signed

step "kubeadm joins the store of the second machine"
# The first kubelet would mirror this pod, by which kubeadm finds the store.
kubectl create -f /etc/kubernetes/manifests/etcd.yaml >/dev/null
mount -t tmpfs tmpfs /run
ip netns add second
ip link add to-second type veth peer name eth0 netns second
ip link set to-second master uplink up
ip -n second address add 192.168.8.2/24 dev eth0
ip -n second link set eth0 up
ip -n second link set lo up
ip -n second route add default dev eth0
mkdir second-lib
on_second() { ip netns exec second sh -c 'mount --bind second /etc/kubernetes && mount --bind second-lib /var/lib && exec "$@"' - "$@"; }
on_second kubeadm join phase etcd-join --control-plane --node-name second --apiserver-advertise-address 192.168.8.2 >etcd-join.log 2>&1 &
joining=$!
until_it_works test -s second/manifests/etcd.yaml
mapfile -t command < <(on_second kubectl label --local -f /etc/kubernetes/manifests/etcd.yaml read=yes \
  -o 'jsonpath={range .spec.containers[0].command[*]}{@}{"\n"}{end}')
on_second "${command[@]}" >second-etcd.log 2>&1 &
wait $joining || fail "the second store has not joined"
until_it_works on_second curl -sf --max-time 10 http://127.0.0.1:2381/readyz
! grep -H 'has no effect' kube-controller-manager.log kube-scheduler.log || fail "a flag of kubeadm is not honoured"
step "all of it worked"
