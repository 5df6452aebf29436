#!/usr/bin/env bash
# kubeadm makes a control plane of our four programs. Usage: kubeadm.sh BINNACLE FOLDER [KEY ALGORITHM], where the folder
# has kubeadm and kubectl. Needs root. The commands and probes of the static pods run as kubeadm has written them, but
# without a kubelet, on two hosts.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
programs=(etcd kube-apiserver kube-controller-manager kube-scheduler)
offer "$1" "${programs[@]}"
for name in kubeadm kubectl; do offer "$2/$name" $name; done
cd "$work"

kubectl() { on first kubectl "$@"; }
curl() { on first curl "$@"; }
phase() { on first kubeadm init phase "$@" --config init.yaml >last 2>&1 || fail "phase $* has failed"; }
# usage: of_pod NAME JSONPATH
of_pod() { kubectl label --local -f "/etc/kubernetes/manifests/$1.yaml" read=yes -o "jsonpath=$2"; }

create_switch 192.168.8.254
add_host first 192.168.8.1
add_host second 192.168.8.2
for host in first second; do on $host sh -c 'rm -rf /etc/kubernetes && ip route add default dev eth0'; done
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
encryptionAlgorithm: ${3:-RSA-2048}
networking: {podSubnet: 10.244.0.0/16}
END

step "certificates, kubeconfigs and static pods"
phase certs all
phase kubeconfig all
phase etcd local
phase control-plane all
for name in "${programs[@]}"; do
  mapfile -t command < <(of_pod "$name" '{range .spec.containers[0].command[*]}{@}{"\n"}{end}')
  on first "${command[@]}" >"$name.log" 2>&1 &
done

step "their probes"
for name in "${programs[@]}"; do
  port=$(of_pod "$name" '{.spec.containers[0].ports[0].containerPort}')
  for probe in startup liveness readiness; do
    get=".spec.containers[0].${probe}Probe.httpGet"
    url=$(of_pod "$name" "{$get.scheme}://{$get.host}:$port{$get.path}")
    [[ $url == :* ]] || wait_until curl -sfk --max-time 10 "$url"
  done
done

step "the other phases of init"
export KUBECONFIG=/etc/kubernetes/super-admin.conf
# What the kubelet would do.
echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "first", "labels": {"kubernetes.io/hostname": "first"}}}' |
  kubectl create -f - >/dev/null
on first mkdir -p /var/lib/kubelet
phase upload-config all
phase upload-certs --upload-certs
key=$(tail -1 last)
phase mark-control-plane
phase bootstrap-token
phase addon all
export KUBECONFIG=/etc/kubernetes/admin.conf

step "what controllers and scheduler make of it"
eventually 10.244.0.0/24 kubectl get node first -o 'jsonpath={.spec.podCIDR}'
pods() { kubectl get pods -n kube-system -l k8s-app=kube-dns -o "jsonpath=$1"; }
eventually kube-api-access- pods '{.items[*].spec.volumes[*].name}'
eventually Unschedulable pods '{.items[*].status.conditions[*].reason}'
admin() { kubectl config view --raw -o "jsonpath={.users[0].user.client-$1-data}" | base64 -d; }
admin certificate >admin.crt && admin key >admin.key
eventually process_cpu_seconds_total curl -sk --cert admin.crt --key admin.key https://127.0.0.1:10257/metrics
prints Forbidden curl -sk https://127.0.0.1:10257/metrics >last || fail "anybody may read the controllers' metrics"

step "a second machine discovers the cluster by the token, and gets its keys and a kubelet's certificate"
eventually jws-kubeconfig-07401b kubectl get configmap cluster-info -n kube-public -o yaml
hash=$(openssl x509 -pubkey -noout -in first/etc/kubernetes/pki/ca.crt | openssl pkey -pubin -outform der | sha256sum | cut -d' ' -f1)
on second kubeadm join phase control-plane-prepare all \
  192.168.8.1:6443 --token $token --discovery-token-ca-cert-hash "sha256:$hash" --control-plane --certificate-key "$key" \
  --node-name second --apiserver-advertise-address 192.168.8.2 >join.log 2>&1 || fail "join has failed"
cmp second/etc/kubernetes/pki/ca.key first/etc/kubernetes/pki/ca.key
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
kubectl --kubeconfig /dev/null --server https://192.168.8.1:6443 --certificate-authority second/etc/kubernetes/pki/ca.crt --token $token \
  create --validate=false -f request.yaml >/dev/null
signed() { kubectl get csr second -o 'jsonpath={.status.certificate}' | base64 -d | openssl verify -CAfile second/etc/kubernetes/pki/ca.crt; }
wait_until signed

step "kubeadm joins the store of the second machine"
# The first kubelet would mirror this pod, by which kubeadm finds the store.
kubectl create -f /etc/kubernetes/manifests/etcd.yaml >/dev/null
on second kubeadm join phase etcd-join --control-plane --node-name second --apiserver-advertise-address 192.168.8.2 >etcd-join.log 2>&1 &
joining=$!
wait_until test -s second/etc/kubernetes/manifests/etcd.yaml
mapfile -t command < <(on second kubectl label --local -f /etc/kubernetes/manifests/etcd.yaml read=yes \
  -o 'jsonpath={range .spec.containers[0].command[*]}{@}{"\n"}{end}')
on second "${command[@]}" >second-etcd.log 2>&1 &
wait $joining || fail "the second store has not joined"
wait_until on second curl -sf --max-time 10 http://127.0.0.1:2381/readyz
! grep -H 'has no effect' kube-controller-manager.log kube-scheduler.log || fail "a flag of kubeadm is not honoured"
finish
