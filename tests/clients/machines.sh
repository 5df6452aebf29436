#!/usr/bin/env bash
# Three machines join by the commands of docs/machines.md, and each is cut off in turn. Usage:
# machines.sh BINNACLE [FOLDER of kubectl]. Needs root. The machines are network namespaces on a bridge without a route
# out, and end with the script. Ends with a non-zero status at the first thing that does not work.
set -euo pipefail
step() { printf 'machines: %s (%s s)\n' "$*" "$SECONDS"; }

if [ "${1:-}" != --inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir "$work/bin"
  ln -s "$(realpath "$1")" "$work/bin/binnacle"
  PATH="$work/bin:${2:+$(realpath "$2"):}$PATH" unshare --mount --propagation private --net --pid --fork --kill-child \
    --mount-proc "$BASH" "$0" --inside "$work"
  exit
fi

cd "$2"
fail() { echo "machines: $*" >&2; tail -n 12 ./*.log >&2 || true; exit 1; }
# usage: eventually TEXT COMMAND...   Repeats the command until its output has the text, for three minutes at most.
eventually() {
  local text=$1 begun=$SECONDS
  shift
  until { "$@" 2>&1 </dev/null || true; } >last && grep -qE -- "$text" last; do
    [ $((SECONDS - begun)) -lt 180 ] || { cat last >&2; fail "$* never printed: $text"; }
    sleep 0.5
  done
}
# usage: on N COMMAND...   As if it were typed on that machine, in the folder where `up` runs.
on() { ip netns exec "m$1" env -C "m$1" KUBECONFIG=binnacle-data/admin.kubeconfig "${@:2}"; }
k() { on "$1" kubectl --request-timeout 10s "${@:2}"; }
servers() { k "$1" get endpointslice kubernetes -o 'jsonpath={range .endpoints[*]}{.addresses[0]}{"\n"}{end}' | sort | paste -sd,; }

mount -t tmpfs tmpfs /run
ip link set lo up
ip link add wire type bridge
ip link set wire up
# The fourth is a node.
for n in 1 2 3 4; do
  mkdir "m$n"
  ip netns add "m$n"
  ip link add "to$n" type veth peer name eth0 netns "m$n"
  ip link set "to$n" master wire up
  ip -n "m$n" address add "192.168.7.$n/24" dev eth0
  ip -n "m$n" link set eth0 up
  ip -n "m$n" link set lo up
done

step "three commands"
on 1 binnacle up --advertise 192.168.7.1 --nodes 2 >m1.log 2>&1 &
eventually 'Ctrl-C stops' cat m1.log
read -ra join < <(grep 'binnacle up --join' m1.log)
for n in 2 3; do on "$n" "${join[@]}" >"m$n.log" 2>&1 & done
for n in 2 3; do eventually 'Ctrl-C stops' cat "m$n.log"; done
eventually 'leads; 3 of 3 members answer' on 3 binnacle doctor
eventually 'the clocks of the members agree' on 3 binnacle doctor
eventually '^192.168.7.1,192.168.7.2,192.168.7.3$' servers 2

step "the store wants a certificate on both of its ports"
for port in 2379 2380; do
  on 4 bash -c "exec 3<>/dev/tcp/192.168.7.1/$port" || fail "nothing listens on $port"
  for scheme in http https; do
    ! on 4 curl -sfk --max-time 10 "$scheme://192.168.7.1:$port/version" || fail "$scheme on $port answers anybody"
  done
done

step "a certificate is made to end tomorrow"
pki=m2/binnacle-data/pki/store
openssl x509 -x509toreq -copy_extensions copyall -in $pki/member.crt -key $pki/member.key 2>/dev/null |
  openssl x509 -req -copy_extensions copyall -CA $pki/ca.crt -CAkey $pki/ca.key -days 1 -out short.crt 2>/dev/null
mv short.crt $pki/member.crt

step "a node's files and its proxy"
on 1 binnacle node-config --dir "$PWD/m4/etc" | on 4 sh >node.log
read -ra proxy < <(grep 'gateway start' node.log)
on 4 "${proxy[@]}" >proxy.log 2>&1 &
as_node() { on 4 kubectl --request-timeout 15s --kubeconfig etc/bootstrap.kubeconfig "$@"; }
eventually '^yes' as_node auth can-i create certificatesigningrequests -A

for lost in 1 2 3; do
  step "machine $lost is cut off"
  other=$((lost % 3 + 1))
  ip link set "to$lost" nomaster
  eventually 'created|exists' k $other create deployment "web-$lost" --image registry.example/web --replicas 2
  eventually '^2$' k $other get deployment "web-$lost" -o 'jsonpath={.status.readyReplicas}'
  eventually '^yes' as_node auth can-i create certificatesigningrequests -A
  eventually "^$(printf '192.168.7.%s\n' 1 2 3 | grep -v "$lost\$" | paste -sd,)\$" servers $other
  eventually "at https://192.168.7.$lost:2380 does not answer" on $other binnacle doctor
  eventually 'no member leads' on $lost binnacle doctor
  ip link set "to$lost" master wire
  eventually '^2$' k $lost get deployment "web-$lost" -o 'jsonpath={.status.readyReplicas}'
done
eventually '^192.168.7.1,192.168.7.2,192.168.7.3$' servers 1

step "the certificate has been renewed"
eventually 'will not expire' openssl x509 -checkend $((300 * 86400)) -in $pki/member.crt

step "doctor names a webhook that does not answer"
cat >m1/webhook.yaml <<END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: guard}
webhooks:
- {name: url.example.com, clientConfig: {url: "https://192.168.7.4:1"}, sideEffects: None, admissionReviewVersions: [v1]}
- name: service.example.com
  clientConfig: {service: {namespace: default, name: kubernetes}}
  sideEffects: None
  admissionReviewVersions: [v1]
END
eventually 'created|unchanged|configured' k 1 apply -f webhook.yaml
eventually 'm1 cannot reach the webhook url.example.com: 192.168.7.4:1' on 1 binnacle doctor
! grep service.example.com last || fail "a Service with a ready endpoint counts as unreachable"
step "all of it worked"
