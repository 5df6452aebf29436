#!/usr/bin/env bash
# The WebSocket of Chromium, for ../stacks.sh. A page can set no header, so it names its token as a subprotocol.
set -euo pipefail
source "$(dirname "$0")/../../testbed/lib.sh"
kubectl create serviceaccount browser >&2
kubectl create rolebinding browser --clusterrole admin --serviceaccount default:browser >&2
kubectl create configmap menu --from-literal dish=soup >&2
server=$(kubectl config view --minify -o 'jsonpath={..server}')
page="http://127.0.0.1:18081/browser.html#${server#https://},$(kubectl create token browser)"
busybox httpd -f -p 127.0.0.1:18081 -h "$(dirname "$0")" &
wait_until curl -sf --noproxy '*' -o /dev/null "${page%#*}"

# The script runs as root, and Chromium does not know the cluster's CA.
chromium --headless --no-sandbox --disable-gpu --no-first-run --disable-background-networking --ignore-certificate-errors \
  --user-data-dir=profile --enable-logging=stderr --remote-debugging-port=0 "$page" >console 2>&1 &
trap 'kill $(jobs -p)' EXIT
eventually '"said: end"' grep CONSOLE console
grep CONSOLE console >&2
sed -n 's/.*"said: \(.*\)", source.*/\1/p' console | grep -vx end
