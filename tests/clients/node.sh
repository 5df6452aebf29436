# shellcheck shell=bash
# A machine for a real kubelet, for the scripts that source this file. It needs root, containerd, runc, the plugins of CNI
# and a static busybox. Everything runs in namespaces and control groups of its own, and reaches no other machine.

# usage: in_new_machine SCRIPT ARGUMENT...   Runs `SCRIPT --inside ARGUMENT...` there and exits with its status. The script
# gets a folder in $work. The files of its folder `logs` are copied to $KEEP, if that is set.
in_new_machine() {
  plugins=$(find /usr/lib/cni /opt/cni/bin -maxdepth 1 -name bridge -printf '%h' -quit 2>/dev/null || true)
  missing=()
  [ "$(id -u)" = 0 ] || missing+=(root)
  for program in kubelet kubectl containerd ctr runc busybox unshare ip; do
    command -v "$program" >/dev/null || missing+=("$program")
  done
  if command -v busybox >/dev/null && ldd "$(command -v busybox)" >/dev/null 2>&1; then missing+=("a static busybox"); fi
  [ -n "$plugins" ] || missing+=("the plugins of CNI")
  [ "${#missing[@]}" = 0 ] || { echo "$(basename "$1"): this machine lacks: ${missing[*]}" >&2; exit 1; }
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
  work=$work group=$group plugins=$plugins unshare --mount --propagation private --net --ipc --uts --pid --fork --kill-child \
    --mount-proc "$BASH" "$1" --inside "${@:2}" || code=$?
  [ -z "${KEEP:-}" ] || cp -r "$work/logs" "$KEEP"
  exit "$code"
}

# Inside, in $work: names the machine $node, and starts containerd with the image $name. Pods get addresses in 10.124.0.0/24.
start_node() {
  mkdir logs lib run var-log sys image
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
  local begun=$SECONDS
  until ctr version >last 2>&1; do
    [ $((SECONDS - begun)) -lt 120 ] || { cat last logs/containerd.log >&2; exit 1; }
    sleep 0.2
  done
  ctr --namespace k8s.io images import image.tar >/dev/null
}

# What a KubeletConfiguration needs on this machine.
kubelet_settings() {
  cat <<END
cgroupDriver: cgroupfs
cgroupRoot: /$group
volumePluginDir: $work/volume-plugins
resolvConf: ""
failSwapOn: false
evictionHard: {nodefs.available: 1Mi, imagefs.available: 1Mi, nodefs.inodesFree: "1", imagefs.inodesFree: "1", memory.available: 1Mi}
nodeStatusUpdateFrequency: 1s
END
}
