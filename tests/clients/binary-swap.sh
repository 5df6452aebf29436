#!/usr/bin/env bash
# Somebody replaces etcd's binary by ours and starts it on etcd's data directory.
# Usage: binary-swap.sh BINNACLE ETCD ETCD_BIN_DIR [PORT]; etcdctl and etcdutl of 3.5 are in the directory. Ends with a
# non-zero status at the first difference.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
binnacle=$1 etcd=$2 bin=$3 port=${4:-21030}
endpoint=127.0.0.1:$port
ctl() { ETCDCTL_API=3 "$bin/etcdctl" --endpoints "$endpoint" "$@"; }
peer() { echo "http://127.0.0.1:$((port + 100 + $1))"; }

# Member NUMBER, without waiting for it.
launch() { # NUMBER DATA_DIR PROGRAM...
  start_member "m$1" "http://127.0.0.1:$((port + $1))" "$(peer "$1")" "${@:3}" --data-dir "$2"
}
await() { echo "starting $1"; wait_until ctl endpoint health; }
seen() {
  ctl get "" --from-key -w fields | grep -v '^"RaftTerm"'
  ctl endpoint hashkv | cut -d, -f2
  ctl lease list | sort
  ctl lease timetolive "$lease" --keys | sed 's/remaining([0-9]*s)//'
  ctl user get ada; ctl role get reader; ctl auth status | grep -v '^$'; ctl alarm list
}
compare() {
  diff "$work/first" "$work/now" >"$work/diff" || { head -20 "$work/diff" >&2; fail "$1 shows something else"; }
  step "$1 shows the same"
}

cluster="m0=$(peer 0)"
data=$work/data
launch 0 "$data" "$etcd"; await etcd
for n in $(seq 10); do ctl put "k$n" "in the database" >/dev/null; done
stop_jobs
# From here on etcd writes its log alone, not its database.
launch 0 "$data" "$etcd" --backend-batch-interval=1h --backend-batch-limit=1000000; await etcd
for n in $(seq 40); do ctl put "k$((n % 20))" "value $n" >/dev/null; done
ctl user add ada:secret >/dev/null; ctl role add reader >/dev/null
ctl role grant-permission reader --prefix=true read k >/dev/null; ctl user grant-role ada reader >/dev/null
ctl compact 20 >/dev/null
# Each of those made etcd write its database; these do not.
lease=$(ctl lease grant 6000 | awk '{print $2}')
{
  ctl put leased x --lease="$lease"
  ctl del k3
  printf 'mod("k1") > "0"\n\nput k4 changed\ndel k5\n\nput k6 not\n\n' | ctl txn
  for n in $(seq 20); do ctl put "last$n" "$n"; done
} >/dev/null
stop_jobs -KILL
cp -r "$data" "$work/copy"
launch 0 "$work/copy" "$etcd"; await "etcd after kill -9"
seen >"$work/first"
stop_jobs

find "$data/member" -type f -exec sha256sum {} + | sort >"$work/files"
launch 0 "$data" "$binnacle" store; await "ours on the directory of etcd"
seen >"$work/now"; compare "ours, started on the directory of $("$etcd" --version | head -1) after kill -9"
behind=$(grep -o '"requests-behind-the-database":[0-9]*' "$work/m0.log" | cut -d: -f2)
[ "$behind" -ge 24 ] || fail "only $behind requests were in the log alone, so the test says little"
ctl put ours 1 >/dev/null
stop_jobs
find "$data/member" -type f -exec sha256sum {} + | sort | diff - "$work/files" || fail "etcd's own files were changed"
launch 0 "$data" "$binnacle" store; await "ours once more"
[ "$(ctl get ours --print-value-only)" = 1 ] || fail "a second start does not go on with ours"
stop_jobs

launch 0 "$data" "$etcd"; await "etcd once more"
seen >"$work/now"; compare "etcd, started again"
stop_jobs
if timeout 20 "$binnacle" store --name m0 --data-dir "$data" >"$work/m0.log" 2>&1 || ! grep -q "etcd has run on" "$work/m0.log"; then
  fail "ours went on beside what etcd has written since"
fi

# Three members from one snapshot, made by etcd's own tool.
launch 0 "$work/copy" "$etcd"; await etcd
ctl snapshot save "$work/one.db" >/dev/null 2>&1
stop_jobs
cluster="m0=$(peer 0),m1=$(peer 1),m2=$(peer 2)"
for n in 0 1 2; do
  "$bin/etcdutl" snapshot restore "$work/one.db" --data-dir "$work/m$n" --name "m$n" --initial-cluster "$cluster" \
    --initial-advertise-peer-urls "$(peer "$n")" >"$work/log" 2>&1 || { cat "$work/log" >&2; fail "etcdutl snapshot restore"; }
  launch "$n" "$work/m$n" "$binnacle" store
done
await "a cluster from directories of etcdutl"
grep -vE '"(ClusterID|MemberID)"' "$work/first" >"$work/theirs"; mv "$work/theirs" "$work/first"
seen | grep -vE '"(ClusterID|MemberID)"' >"$work/now"; compare "a cluster of ours, started on directories of etcdutl"
[ "$(ctl member list | grep -c started)" = 3 ] || fail "not all members are there"
stop_jobs

# A cluster of etcd is not taken apart.
for n in 0 1 2; do launch "$n" "$work/e$n" "$etcd"; done
await "three members of etcd"
ctl put k v >/dev/null
stop_jobs
launch 1 "$work/e1" timeout 20 "$binnacle" store
if wait $! || ! grep -q "would split the cluster" "$work/m1.log"; then
  fail "one of three members was imported alone"
fi
step "one member of several is refused: $(grep -o 'binnacle store restore.*' "$work/m1.log" | cut -c1-60)..."
finish
