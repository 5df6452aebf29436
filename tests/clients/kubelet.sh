#!/usr/bin/env bash
# A real kubelet joins `binnacle up` as docs/guides/own-kubelet.md says, and runs pods in containers. Usage:
# kubelet.sh BINNACLE [FOLDER of kubelet and kubectl]. tests/testbed/README.md says what it needs.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
PATH=${2:+$(realpath "$2"):}$PATH
binnacle=$(realpath "$1") address=10.123.0.1 node=worker
lives=$(realpath "$(dirname "$0")/pod_lives.py")
cd "$work"

# usage: expect TEXT COMMAND...   The command's output has the text.
expect() {
  local text=$1 code=0
  shift
  timeout 30 "$@" >last 2>&1 </dev/null || code=$?
  grep -F -- "$text" last >/dev/null || { cat last >&2; fail "$* (status $code) did not print: $text"; }
}

step "a machine of its own, with containerd $(containerd --version | awk '{print $3}')"
create_switch $address
add_node $node 10.123.0.2

step "binnacle up"
"$binnacle" up --dir cluster --advertise $address --nodes 0 --status-page off >binnacle.log 2>&1 &
export KUBECONFIG=$work/cluster/admin.kubeconfig
wait_for_up binnacle.log
wait_until kubectl get --raw /readyz

step "the kubelet joins with a bootstrap token"
"$binnacle" node-config --dir "$work" | on $node sh >node-config.log
mkdir static
cat >static/pod.yaml <<END
apiVersion: v1
kind: Pod
metadata: {name: static}
spec:
  hostNetwork: true
  containers: [{name: sleep, image: "$busybox"}]
END
# What follows concerns this test alone.
{ print_kubelet_settings $node; echo "staticPodPath: $work/static"; } >>kubelet.yaml
read -ra kubelet < <(tail -1 node-config.log)
on $node "${kubelet[@]}" --cert-dir certificates --node-ip 10.123.0.2 >kubelet.log 2>&1 &
wait_until kubectl wait --for=condition=Ready node/$node --timeout=1s
[ "$(kubectl auth whoami --kubeconfig kubelet.kubeconfig -o 'jsonpath={.status.userInfo.username}')" = system:node:$node ] ||
  fail "the kubelet uses another identity"

step "a Deployment"
cat >web.yaml <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: $busybox
        command: [sh, -c, 'echo "serves on \$HOSTNAME"; busybox mkdir -p /tmp/www; echo hello >/tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www']
        ports: [{containerPort: 8080}]
        readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}
END
kubectl apply -f web.yaml >/dev/null
kubectl rollout status deployment web --timeout=60s >/dev/null || { kubectl describe pods >&2; fail "the Deployment does not run"; }
pod=$(kubectl get pods -l app=web -o 'jsonpath={.items[0].metadata.name}')

step "log, exec, cp, port-forward, proxy"
expect "serves on $pod" kubectl logs "$pod"
expect "uid=0" kubectl exec "$pod" -- id
# The client speaks websocket and the kubelet SPDY, so the API server translates. Without that the client tries again.
kubectl -v 4 exec "$pod" -- id >exec.log 2>&1 || fail "exec fails"
! grep -i fallback exec.log >&2 || fail "the client had to speak SPDY"
code=0
kubectl exec "$pod" -- sh -c 'echo out; echo err >&2; exit 7' >out 2>err || code=$?
[ "$code $(cat out) $(head -1 err)" = "7 out err" ] || { cat out err >&2; fail "a command's output or exit code ($code) is lost"; }
head -c 3000000 /dev/urandom >large
kubectl exec -i "$pod" -- cat <large | cmp - large || fail "a large stream is cut"
expect "typed" sh -c "echo typed | kubectl exec -i $pod -- cat"
echo copied >file
wait_until kubectl cp file "$pod:/tmp/file"
expect copied kubectl exec "$pod" -- cat /tmp/file
kubectl -v 4 port-forward "$pod" 18080:8080 >port-forward.log 2>&1 &
wait_until curl -sf http://127.0.0.1:18080/
expect hello curl -s http://127.0.0.1:18080/
! grep -i fallback port-forward.log >&2 || fail "the client had to speak SPDY"
kill $!
expect hello kubectl get --raw "/api/v1/namespaces/default/pods/$pod/proxy/"
expect ok kubectl get --raw "/api/v1/nodes/$node/proxy/healthz"
expect "\"$pod\"" kubectl get --raw "/api/v1/nodes/$node/proxy/pods"
expect "Metrics API not available" kubectl top nodes

step "a pod from a file, a Job with settings, a container for debugging"
kubectl wait --for=condition=Ready pod/static-$node --timeout=60s >/dev/null
kubectl create configmap settings --from-literal color=green >/dev/null
kubectl create secret generic password --from-literal word=hush >/dev/null
cat >job.yaml <<END
apiVersion: batch/v1
kind: Job
metadata: {name: once}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: once
        image: $busybox
        command: [sh, -c, 'echo "\$(cat /settings/color) \$WORD"']
        env: [{name: WORD, valueFrom: {secretKeyRef: {name: password, key: word}}}]
        volumeMounts: [{name: settings, mountPath: /settings}]
      volumes: [{name: settings, configMap: {name: settings}}]
END
kubectl apply -f job.yaml >/dev/null
kubectl wait --for=condition=Complete job/once --timeout=60s >/dev/null
expect "green hush" kubectl logs job/once
kubectl debug "$pod" --image $busybox --container look --attach=false -- sh -c 'wget -qO- http://localhost:8080/' >/dev/null 2>&1
wait_until sh -c "kubectl logs $pod -c look | grep hello"

step "attach, a token of the service account"
kubectl run echo --image $busybox --stdin --attach=false --restart Never --overrides '{"spec": {"terminationGracePeriodSeconds": 0}}' -- cat >/dev/null
kubectl wait --for=condition=Ready pod/echo --timeout=30s >/dev/null
# containerd connects the input of a container before its output, and so may drop the answer to the first line.
expect "said" sh -c "until grep -q said last; do echo said; sleep 0.2; done | kubectl attach -i echo"
account=/var/run/secrets/kubernetes.io/serviceaccount
kubectl exec "$pod" -- cat $account/token >token
kubectl exec "$pod" -- cat $account/ca.crt >ca.crt
[ "$(kubectl --kubeconfig /dev/null --server https://$address:6443 --certificate-authority ca.crt --token "$(cat token)" \
  auth whoami -o 'jsonpath={.status.userInfo.username}')" = system:serviceaccount:default:default ] || fail "the pod's token is another account's"

step "deletion"
kubectl delete -f web.yaml --timeout=30s >/dev/null
kubectl delete job once --timeout=30s >/dev/null
kubectl delete pod echo --timeout=30s >/dev/null
rm static/pod.yaml
gone() { [ -z "$(kubectl get pods -o name)" ] && [ -z "$(on $node ctr --namespace k8s.io tasks ls -q)" ]; }
wait_until gone

step "what the API server refused to the kubelet"
grep "system:node:$node" cluster/audit.log >calls || fail "the audit log has no calls of the kubelet"
# It asks for its own objects before it makes them, and for pods that have just been deleted. On a busy machine it sends
# again what has been made already.
expected='"verb":"get".*("code":404|"resource":"pods".*no relationship found)|"verb":"create".*"code":409'
# An Event from before the kubelet had its certificate was never stored, so a repetition patches it in vain.
expected+='|"verb":"patch".*"resource":"events".*"code":404'
if grep -E '"code":[45][0-9][0-9]' calls | grep -vE "$expected" >refused; then
  cut -c1-900 refused >&2
  fail "calls were refused"
fi

step "simulated pods live and end as real ones do"
kubectl create -f - >/dev/null <<END
apiVersion: v1
kind: Node
metadata: {name: simulated, annotations: {simulation.binnacle.dev/node: "true"}}
END
wait_until kubectl wait --for=condition=Ready node/simulated --timeout=1s
"$lives" "$busybox" $node simulated
finish
