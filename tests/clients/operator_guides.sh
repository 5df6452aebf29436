# shellcheck shell=bash
# Functions for operator_guides.py, which sources this file in a shell with its own network, mount and PID namespaces.

export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=20s
source "$(dirname "${BASH_SOURCE[0]}")/../testbed/lib.sh"
# The parent is the workspace that the hosts share.
work=${PWD%/*}

etcdctl() { binnacle ctl "$@"; }
etcdutl() { binnacle utl "$@"; }

stop_member() { stop_process "$(cat binnacle-data/lock)" "${machine:-}"; }

# Usage: start_store N [VARIABLE=VALUE...]. Stands in for systemd, with the guide's settings and a quota that is easy to fill.
start_store() {
  local settings
  ip address replace "10.0.0.$1/32" dev lo
  mapfile -t settings < <(sed "1,5 {s/m1/m$1/; s/10.0.0.1/10.0.0.$1/}; s|/etc/binnacle/||; s/=member/=m$1/" settings)
  env "${settings[@]}" "${@:2}" binnacle store --data-dir "m$1.data" --quota-backend-bytes 2000000 --bcrypt-cost 4 >"m$1.log" 2>&1 &
  echo $! >"m$1.pid"
}

find_member_id() { etcdctl member list | grep -F "10.0.0.$1:2380" | cut -d, -f1; }

create_secret() {
  kubectl create namespace shop &&
    kubectl -n shop create secret generic db --from-literal password=old
}

wait_for_web() { kubectl -n shop rollout status deployment web; }

create_shop() {
  create_secret &&
    kubectl -n shop create deployment web --image registry.example/web:1 && wait_for_web &&
    kubectl -n shop set image deployment/web web=registry.example/web:2 && wait_for_web
}

# Sets TIME to a moment before the changes. The pause exceeds the 2.5 s by which a write's timestamp can lag.
change_shop() {
  wait_for_web && sleep 3 && TIME=$(date -u +%FT%T.%3NZ) &&
    kubectl -n shop scale deployment web --replicas 3 && wait_for_web &&
    kubectl -n shop create configmap later &&
    kubectl -n shop patch secret db --patch '{"stringData": {"password": "new"}}'
}

create_machines() {
  create_switch 192.168.7.254 || return
  for n in 1 2 3; do add_host "m$n" "192.168.7.$n" || return; done
  binnacle() { on "$machine" binnacle "$@"; }
}

use_machine() { machine=$1 && cd "$work/$1/home"; }
