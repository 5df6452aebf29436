#!/usr/bin/env bash
# Kubernetes' own programs beside ours: first a kube-apiserver on `binnacle store`, then `binnacle apiserver` in its place,
# each with kube-controller-manager (one service account per controller) and kube-scheduler, and with simulated nodes. A
# Deployment is rolled out, changed and deleted, and no log may have an error. Usage: kubernetes.sh BINNACLE [FOLDER of
# Kubernetes' programs].
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
binnacle=$(realpath "$1") PATH=${2:+$(realpath "$2"):}$PATH
require_programs kube-apiserver kube-controller-manager kube-scheduler kubectl openssl
cd "$work"

openssl ecparam -name prime256v1 -genkey -noout -out accounts.key
for name in clients proxies; do
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj "/CN=$name" -keyout $name.key -out $name.crt 2>/dev/null
done
cat >tokens.csv <<END
admin,admin,1,system:masters
manager,system:kube-controller-manager,2
scheduler,system:kube-scheduler,3
END
server=https://127.0.0.1:16443
for user in admin manager scheduler; do
  kubectl config --kubeconfig $user.kubeconfig set-cluster test --server $server --insecure-skip-tls-verify >/dev/null
  kubectl config --kubeconfig $user.kubeconfig set-credentials $user --token $user >/dev/null
  kubectl config --kubeconfig $user.kubeconfig set-context test --cluster test --user $user >/dev/null
  kubectl config --kubeconfig $user.kubeconfig use-context test >/dev/null
done
export KUBECONFIG=$work/admin.kubeconfig
cat >web.yaml <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: web, image: "registry.example/web:1", resources: {requests: {cpu: 100m}}}]
END

# usage: roll_out NAME COMMAND...   The command is an API server, which gets kube-apiserver's flags.
roll_out() {
  local name=$1 starting
  shift
  step "$name"
  "$binnacle" store --name "$name" --data-dir "$name.data" >"$name-store.log" 2>&1 &
  "$@" --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --secure-port 16443 --advertise-address 10.0.1.1 --cert-dir "$name.certificates" \
    --client-ca-file clients.crt --requestheader-client-ca-file proxies.crt --requestheader-allowed-names proxy \
    --requestheader-username-headers X-Remote-User --requestheader-group-headers X-Remote-Group \
    --requestheader-extra-headers-prefix X-Remote-Extra- \
    --token-auth-file tokens.csv --authorization-mode Node,RBAC --service-cluster-ip-range 10.0.0.0/24 \
    --service-account-issuer https://kubernetes.default.svc --service-account-signing-key-file accounts.key \
    --service-account-key-file accounts.key --enable-admission-plugins ServiceAccount,NodeRestriction,TaintNodesByCondition \
    >"$name-server.log" 2>&1 &
  wait_until kubectl get --raw /readyz
  wait_until kubectl get namespace kube-system
  starting=$(wc -l <"$name-server.log")
  kube-controller-manager --kubeconfig manager.kubeconfig --authentication-kubeconfig manager.kubeconfig \
    --authorization-kubeconfig manager.kubeconfig --use-service-account-credentials=true --bind-address 127.0.0.1 \
    --service-account-private-key-file accounts.key --cert-dir "$name.certificates" >"$name-manager.log" 2>&1 &
  kube-scheduler --kubeconfig scheduler.kubeconfig --authentication-kubeconfig scheduler.kubeconfig \
    --authorization-kubeconfig scheduler.kubeconfig --bind-address 127.0.0.1 >"$name-scheduler.log" 2>&1 &
  "$binnacle" controllers --nodes 2 --controllers=-job-controller >"$name-nodes.log" 2>&1 &
  wait_until kubectl get serviceaccount default
  kubectl apply -f web.yaml >/dev/null
  kubectl rollout status deployment web --timeout 60s >/dev/null || fail "the Deployment does not run"
  kubectl set image deployment web web=registry.example/web:2 >/dev/null
  kubectl rollout status deployment web --timeout 60s >/dev/null || fail "the change is not rolled out"
  [ "$(kubectl get lease kube-controller-manager -n kube-system -o 'jsonpath={.spec.holderIdentity}' | cut -d_ -f1)" = "$(hostname)" ] ||
    fail "another program than kube-controller-manager did the work"
  kubectl delete deployment web >/dev/null
  gone() { [ -z "$(kubectl get pods,replicasets -o name)" ]; }
  wait_until gone
  # A kube-apiserver misses its own namespaces while it starts.
  [ "$starting" = 0 ] || sed -i "1,${starting}d" "$name-server.log"
  # Two controllers of kube-controller-manager may write the same object: the second one tries again, or finds that the
  # object was deleted in the meantime.
  if grep -vhE 'the object has been modified; please apply your changes|failed with [a-z.]+ .* not found' "$name"-*.log |
    grep -E '^E[0-9]{4} |^F[0-9]{4} |"level":"(error|fatal)"| ERROR ' >errors; then
    cut -c1-700 errors >&2
    fail "$name: errors in the logs"
  fi
  stop_jobs
}

roll_out kube-apiserver kube-apiserver
roll_out binnacle "$binnacle" apiserver
finish
