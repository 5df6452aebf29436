#!/usr/bin/env bash
# A real kubelet joins `binnacle up` as docs/machines.md says, and runs pods in containers. Usage:
# kubelet.sh BINNACLE [FOLDER of kubelet and kubectl]. Needs root, containerd, runc, the plugins of CNI and a static busybox.
# Everything runs in namespaces and control groups of its own, reaches no other machine, and ends with the script.
# Ends with a non-zero status at the first thing that does not work; without the programs it says so and ends with 0.
set -euo pipefail
step() { printf 'kubelet: %s (%s s)\n' "$*" "$SECONDS"; }

if [ "${1:-}" != --inside ]; then
  binnacle=$(realpath "$1") programs=${2:-}
  [ -z "$programs" ] || PATH="$(realpath "$programs"):$PATH"
  plugins=$(find /usr/lib/cni /opt/cni/bin -maxdepth 1 -name bridge -printf '%h' -quit 2>/dev/null || true)
  missing=()
  [ "$(id -u)" = 0 ] || missing+=(root)
  for program in kubelet kubectl containerd ctr runc busybox unshare ip; do
    command -v "$program" >/dev/null || missing+=("$program")
  done
  if command -v busybox >/dev/null && ldd "$(command -v busybox)" >/dev/null 2>&1; then missing+=("a static busybox"); fi
  [ -n "$plugins" ] || missing+=("the plugins of CNI")
  [ "${#missing[@]}" = 0 ] || { echo "kubelet: this machine lacks: ${missing[*]}" >&2; exit 1; }
  work=$(mktemp -d /tmp/kubelet.XXXXXX) group=$(basename "$work")
  mapfile -t hierarchies < <(awk '$3 == "cgroup" || $3 == "cgroup2" {print $2}' /proc/mounts)
  finish() {
    for hierarchy in "${hierarchies[@]}"; do
      [ ! -d "$hierarchy/$group" ] || find "$hierarchy/$group" -depth -type d -exec rmdir {} + 2>/dev/null || true
    done
    rm -rf "$work"
  }
  trap finish EXIT
  for hierarchy in "${hierarchies[@]}"; do
    mkdir "$hierarchy/$group"
    # Without processors and memory of its own a new group of version 1 takes no process.
    for file in cpuset.cpus cpuset.mems; do
      [ ! -s "$hierarchy/$file" ] || [ ! -e "$hierarchy/$group/$file" ] || cat "$hierarchy/$file" >"$hierarchy/$group/$file"
    done
  done
  code=0
  unshare --mount --propagation private --net --ipc --uts --pid --fork --kill-child --mount-proc \
    "$BASH" "$0" --inside "$binnacle" "$work" "$group" "$plugins" || code=$?
  [ -z "${KEEP:-}" ] || cp -r "$work/logs" "$KEEP"
  exit "$code"
fi

binnacle=$2 work=$3 group=$4 plugins=$5
address=10.123.0.1 node=worker
cd "$work"
mkdir logs lib run var-log sys image
fail() { echo "kubelet: $*" >&2; tail -n 12 logs/*.log >&2 || true; exit 1; }
# Repeats a command until it succeeds, for two minutes at most.
until_it_works() {
  local begun=$SECONDS
  until "$@" >last 2>&1; do
    [ $((SECONDS - begun)) -lt 120 ] || { cat last >&2; fail "never worked: $*"; }
    sleep 0.2
  done
}
# usage: expect TEXT COMMAND...   The command's output has the text.
expect() {
  local text=$1 code=0
  shift
  timeout 30 "$@" >last 2>&1 </dev/null || code=$?
  grep -F -- "$text" last >/dev/null || { cat last >&2; fail "$* (status $code) did not print: $text"; }
}

step "a machine of its own"
mount --make-rshared /
mount --bind lib /var/lib
mount --bind run /run
mount --bind var-log /var/log
# The kubelet sets these for the whole machine: let it find what it wants.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=sys/$(basename "${setting%=*}")
  echo "${setting#*=}" >"$file"
  mount --bind "$file" "/proc/sys/${setting%=*}"
done
hostname "$node"
ip link set lo up
ip link add uplink type bridge
ip address add $address/24 dev uplink
ip link set uplink up

step "an image of busybox"
mkdir -p image/root/bin image/root/tmp image/blobs/sha256
cp "$(command -v busybox)" image/root/bin/busybox
for name in sh cat echo sleep httpd id ls tar wget; do ln -s busybox "image/root/bin/$name"; done
put() { # prints the descriptor of a blob
  local digest
  digest=$(sha256sum "$2" | cut -d' ' -f1)
  cp "$2" "image/blobs/sha256/$digest"
  printf '{"mediaType":"application/vnd.oci.image.%s","digest":"sha256:%s","size":%s%s}' "$1" "$digest" "$(stat -c %s "$2")" "${3:-}"
}
tar -C image/root -cf layer.tar .
layer=$(put layer.v1.tar layer.tar)
machine=$(case $(uname -m) in x86_64) echo amd64 ;; aarch64) echo arm64 ;; *) uname -m ;; esac)
printf '{"architecture":"%s","os":"linux","config":{"Env":["PATH=/bin"],"Cmd":["/bin/sleep","1000000"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
  "$machine" "$(sha256sum layer.tar | cut -d' ' -f1)" >config
printf '{"schemaVersion":2,"config":%s,"layers":[%s]}' "$(put config.v1+json config)" "$layer" >manifest
name=registry.example/busybox:1
printf '{"schemaVersion":2,"manifests":[%s]}' \
  "$(put manifest.v1+json manifest ",\"annotations\":{\"io.containerd.image.name\":\"$name\"}")" >image/index.json
echo '{"imageLayoutVersion":"1.0.0"}' >image/oci-layout
tar -C image -cf image.tar blobs index.json oci-layout

step "containerd $(containerd --version | awk '{print $3}')"
mkdir cni
cat >cni/10-bridge.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "pods0", "isGateway": true,
   "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.124.0.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >containerd.toml <<END
version = 2
root = "$work/containerd"
state = "/run/containerd"
[grpc]
  address = "/run/containerd/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "$name"
  # A machine may forbid root to protect processes from the kernel's lack of memory.
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "$plugins"
    conf_dir = "$work/cni"
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "native"
END
containerd --config containerd.toml >logs/containerd.log 2>&1 &
until_it_works ctr version
ctr --namespace k8s.io images import image.tar >/dev/null

step "binnacle up"
"$binnacle" up --dir cluster --advertise $address --nodes 0 --status-page off >logs/binnacle.log 2>&1 &
export KUBECONFIG=$work/cluster/admin.kubeconfig
until_it_works kubectl get --raw /readyz

step "the kubelet joins with a bootstrap token"
"$binnacle" node-config --dir "$work" | sh >logs/node-config.log
mkdir static
cat >static/pod.yaml <<END
apiVersion: v1
kind: Pod
metadata: {name: static}
spec:
  hostNetwork: true
  containers: [{name: sleep, image: "$name"}]
END
# What follows concerns this test alone.
cat >>kubelet.yaml <<END
cgroupDriver: cgroupfs
staticPodPath: $work/static
cgroupRoot: /$group
volumePluginDir: $work/volume-plugins
resolvConf: ""
failSwapOn: false
evictionHard: {nodefs.available: 1Mi, imagefs.available: 1Mi, nodefs.inodesFree: "1", imagefs.inodesFree: "1", memory.available: 1Mi}
nodeStatusUpdateFrequency: 1s
END
read -ra kubelet < <(tail -1 logs/node-config.log)
"${kubelet[@]}" --cert-dir certificates --node-ip $address >logs/kubelet.log 2>&1 &
until_it_works kubectl wait --for=condition=Ready node/$node --timeout=1s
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
        image: $name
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
kubectl -v 4 exec "$pod" -- id >logs/exec.log 2>&1 || fail "exec fails"
! grep -i fallback logs/exec.log >&2 || fail "the client had to speak SPDY"
code=0
kubectl exec "$pod" -- sh -c 'echo out; echo err >&2; exit 7' >out 2>err || code=$?
[ "$code $(cat out) $(head -1 err)" = "7 out err" ] || { cat out err >&2; fail "a command's output or exit code ($code) is lost"; }
head -c 3000000 /dev/urandom >large
kubectl exec -i "$pod" -- cat <large | cmp - large || fail "a large stream is cut"
expect "typed" sh -c "echo typed | kubectl exec -i $pod -- cat"
echo copied >file
until_it_works kubectl cp file "$pod:/tmp/file"
expect copied kubectl exec "$pod" -- cat /tmp/file
kubectl -v 4 port-forward "$pod" 18080:8080 >logs/port-forward.log 2>&1 &
until_it_works curl -sf http://127.0.0.1:18080/
expect hello curl -s http://127.0.0.1:18080/
! grep -i fallback logs/port-forward.log >&2 || fail "the client had to speak SPDY"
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
        image: $name
        command: [sh, -c, 'echo "\$(cat /settings/color) \$WORD"']
        env: [{name: WORD, valueFrom: {secretKeyRef: {name: password, key: word}}}]
        volumeMounts: [{name: settings, mountPath: /settings}]
      volumes: [{name: settings, configMap: {name: settings}}]
END
kubectl apply -f job.yaml >/dev/null
kubectl wait --for=condition=Complete job/once --timeout=60s >/dev/null
expect "green hush" kubectl logs job/once
kubectl debug "$pod" --image $name --container look --attach=false -- sh -c 'wget -qO- http://localhost:8080/' >/dev/null 2>&1
until_it_works sh -c "kubectl logs $pod -c look | grep hello"

step "attach, a token of the service account"
kubectl run echo --image $name --stdin --attach=false --restart Never --overrides '{"spec": {"terminationGracePeriodSeconds": 0}}' -- cat >/dev/null
kubectl wait --for=condition=Ready pod/echo --timeout=30s >/dev/null
expect "said" sh -c "echo said | kubectl attach -i echo"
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
gone() { [ -z "$(kubectl get pods -o name)" ] && [ -z "$(ctr --namespace k8s.io tasks ls -q)" ]; }
until_it_works gone

step "what the API server refused to the kubelet"
grep "system:node:$node" cluster/audit.log >calls || fail "the audit log has no calls of the kubelet"
# It asks for its own objects before it makes them, and for pods that have just been deleted. On a busy machine it sends
# again what has been made already.
expected='"verb":"get".*("code":404|"resource":"pods".*no relationship found)|"verb":"create".*"code":409'
if grep -E '"code":[45][0-9][0-9]' calls | grep -vE "$expected" >refused; then
  cut -c1-900 refused >&2
  fail "calls were refused"
fi
step "all of it worked"
