#!/usr/bin/env bash
# The commands of docs/guides/{backup,restore,history,undelete}.md on a control plane that backs up to a real S3 server, SeaweedFS: history, undelete,
# restore. Usage: past.sh BINNACLE FOLDER_OF_WEED FOLDER_OF_KUBECTL.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
enter_sandbox "$@"
offer "$1" binnacle
PATH=$(realpath "$2"):$(realpath "$3"):$PATH
cd "$work"

printed() { grep -qE -- "$1" last || fail "not printed: $1"; }
# usage: says TEXT COMMAND...   The command succeeds and prints the text.
says() { "${@:2}" >last 2>&1 || fail "failed: ${*:2}"; printed "$1"; }
refuses() { if "${@:2}" >last 2>&1; then fail "succeeded: ${*:2}"; fi; printed "$1"; }
revision() { binnacle ctl get k -w fields | awk '$1 == "\"Revision\"" {print $3}'; }
has_revision() { curl -s "$ETCDCTL_ENDPOINTS/metrics" | awk -v wanted="$1" '$1 == "binnacle_backup_revision" && $2 >= wanted {print "yes"}'; }
backed_up() { eventually '^[0-9]+$' revision && eventually yes has_revision "$(grep -Ex '[0-9]+' last)"; }
field() { kubectl -n shop get "$1" -o "jsonpath={$2}"; }
export KUBECONFIG=$PWD/binnacle-data/admin.kubeconfig ETCDCTL_ENDPOINTS=localhost:2379
export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s

step "an S3 server"
export AWS_ACCESS_KEY_ID=tester AWS_SECRET_ACCESS_KEY=only-for-this-test AWS_ENDPOINT_URL=http://127.0.0.1:8333
mkdir s3
weed server -dir=s3 -ip=127.0.0.1 -s3 -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.minFreeSpace=0 >weed.log 2>&1 &
s3() { curl -sw '%{http_code}\n' --aws-sigv4 aws:amz:us-east-1:s3 --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" "$@"; }
eventually '200$|BucketAlready' s3 -X PUT "$AWS_ENDPOINT_URL/backups"

step "a control plane that backs up to it"
openssl rand -base64 32 >backup.key
source=(s3://backups/prod --key-file backup.key)
binnacle up --nodes 2 --encrypt-secrets --status-page off --backup-to s3://backups/prod --backup-key-file backup.key >up.log 2>&1 &
up=$!
wait_for_up up.log
backed_up
kubectl create namespace shop
eventually default kubectl -n shop get serviceaccount default -o name
kubectl -n shop patch serviceaccount default -p '{"imagePullSecrets": [{"name": "registry"}]}'
kubectl -n shop create deployment web --image=registry.example/web:1 --replicas=2
kubectl -n shop rollout status deployment web --timeout=180s
kubectl -n shop set image deployment/web web=registry.example/web:2
kubectl -n shop rollout status deployment web --timeout=180s
kubectl -n shop expose deployment web --port=80
kubectl -n shop create secret generic password --from-literal=word=hunter2
kubectl -n shop create job once --image=registry.example/once
kubectl -n shop wait --for=condition=Complete job/once --timeout=180s
settings() { kubectl -n shop create configmap settings --from-literal="color=$1" --dry-run=client -o yaml | kubectl apply --server-side -f -; }
settings red
address=$(field service/web .spec.clusterIP)
kubectl create serviceaccount jiang
token=$(kubectl create token jiang)
kubectl config view --raw >jiang.kubeconfig
kubectl --kubeconfig jiang.kubeconfig config set-credentials jiang --token "$token"
kubectl --kubeconfig jiang.kubeconfig config set-context --current --user jiang
cp binnacle-data/admin.kubeconfig old.kubeconfig

step "history, behind a compaction"
backed_up
binnacle ctl compact "$(revision)" --physical
says 'changed by kubectl-set$' binnacle history deploy web -n shop --limit 100
printed '^- +image: registry.example/web:1$'
printed 'Z\): created by kubectl-create$'
says 'word: aHVudGVyMg==' binnacle history secret/password -n shop
says 'k8s:enc:secretbox' binnacle history key /registry/secrets/shop/password
refuses 'no change of cm never is known' binnacle history cm never

step "the right to read the past"
jiang() { binnacle "$@" -n shop --kubeconfig jiang.kubeconfig; }
kubectl -n shop create rolebinding view --clusterrole view --serviceaccount default:jiang
refuses 'cannot get resource "configmaps/history"' jiang history configmap settings
kubectl -n shop create role history --verb get --resource configmaps/history,secrets/history
kubectl -n shop create rolebinding history --role history --serviceaccount default:jiang
eventually 'color: red' jiang history configmap settings
refuses 'cannot get resource "secrets"' jiang history secret password
refuses 'cannot list resource "secrets"' jiang undelete secrets --since 1h --dry-run
kubectl -n shop delete configmap settings
refuses 'cannot create resource "configmaps"' jiang undelete configmap settings
says '1 came back' binnacle undelete configmaps set --prefix --since 1h -n shop
refuses 'configmap shop/settings exists' binnacle undelete configmap settings -n shop
kubectl -n shop create secret generic mine --from-literal word=a
kubectl -n shop create secret generic theirs --from-literal word=b
kubectl -n shop create role one --verb get --resource secrets --resource-name mine
kubectl -n shop create role make --verb create --resource secrets
for role in one make; do kubectl -n shop create rolebinding $role --role $role --serviceaccount default:jiang; done
kubectl -n shop delete secret mine theirs
eventually '1 came back' jiang undelete secret mine
refuses 'cannot get resource "secrets"' jiang undelete secret theirs
says '"mine"' kubectl --kubeconfig jiang.kubeconfig get --raw '/api/v1/namespaces/shop/secrets/mine/history?changedSinceRevision=1'
! grep -E 'theirs|password' last || fail "the right to one Secret shows others"

step "undelete a Deployment with its ReplicaSets"
kubectl -n shop delete deployment web --cascade=foreground
says '3 would come back' binnacle undelete deployment web -n shop --dry-run
refuses NotFound kubectl -n shop get deployment web
says '3 came back' binnacle undelete deployment web -n shop
kubectl -n shop rollout status deployment web --timeout=180s
uid=$(field deployment/web .metadata.uid)
eventually "^$uid $uid\$" field replicasets '.items[*].metadata.ownerReferences[*].uid'

step "undelete a namespace"
for claim in kept lost; do
  kubectl -n shop create -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $claim}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
END
  kubectl -n shop run "$claim" --image=registry.example/db --overrides="{\"spec\": {\"volumes\": [{\"name\": \"v\", \"persistentVolumeClaim\": {\"claimName\": \"$claim\"}}]}}"
  eventually Bound field "pvc/$claim" .status.phase
done
kept=$(field pvc/kept .spec.volumeName) lost=$(field pvc/lost .spec.volumeName)
kubectl patch pv "$kept" -p '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'
backed_up
before=$(date -u +%FT%T.%3NZ)
kubectl delete namespace shop --timeout=180s
eventually NotFound kubectl get pv "$lost"
eventually Released field "pv/$kept" .status.phase
backed_up
binnacle ctl compact "$(revision)" --physical
says 'would come back' binnacle undelete namespace shop --dry-run
refuses NotFound kubectl get namespace shop
says 'jobs \(1\): left out, because they had finished' binnacle undelete namespace shop
printed "shop/kept: .*; with its volume $kept"
printed "shop/lost: .*which was deleted: .*undelete pv $lost"
eventually Bound field pvc/kept .status.phase
kubectl -n shop rollout status deployment web --timeout=180s
says "^$address\$" field service/web .spec.clusterIP
says aHVudGVyMg== field secret/password .data.word
says registry field serviceaccount/default .imagePullSecrets
says 'serverside-applied' settings blue
eventually 'color: blue' jiang history configmap settings
refuses 'rights reach back to the creation of the namespace' jiang revert configmaps --to "$before"
says 'You may not read the history of these, so none comes back: .*secrets' jiang revert all --to-revision "$(revision)"

step "doctor, verify, and the loss of the machine"
eventually 'ok +m1: the last backup is [0-9]+ s old' binnacle doctor
kill -9 "$up"
wait "$up" || true
rm -r binnacle-data
says 'restored revision .* on trial' binnacle backup verify "${source[@]}"
refuses 'SignatureDoesNotMatch' env AWS_SECRET_ACCESS_KEY=wrong binnacle backup list "${source[@]}"
says 'goes on at revision 1000000' binnacle backup restore "${source[@]}" --time "$before" --dir restored
refuses 'is not empty' binnacle backup restore "${source[@]}" --dir restored
says 'deployment.apps/web' binnacle up --from s3://backups/prod --from-key-file backup.key --time "$before" -- kubectl -n shop get deployments -o name
binnacle up --dir restored --status-page off >restored.log 2>&1 &
wait_for_up restored.log
export KUBECONFIG=old.kubeconfig
says "^$uid\$" field deployment/web .metadata.uid
says aHVudGVyMg== field secret/password .data.word
says settings kubectl --kubeconfig jiang.kubeconfig -n shop get configmaps
says '"code":410' kubectl get --raw '/api/v1/pods?watch=1&resourceVersion=5'

step "a plain snapshot has no keys, and up says so"
binnacle ctl snapshot save plain.db >/dev/null
binnacle store restore plain.db --data-dir plain
binnacle up --dir plain --api 0 --store 0 --peer 0 --status-page off >plain.log 2>&1 &
eventually 'gets a new CA' cat plain.log

step "three members of local-cluster"
binnacle local-cluster --backup-to folder --status-page off --api-ports 7001,7002,7003 --store-ports 7011,7012,7013 \
  --peer-ports 7021,7022,7023 >cluster.log 2>&1 &
cluster=$!
wait_for_up cluster.log
export KUBECONFIG=binnacle-cluster/admin.kubeconfig ETCDCTL_ENDPOINTS=localhost:7011
eventually 'the last backup is' binnacle doctor
eventually 'created|exists' kubectl create configmap last-words
backed_up
kill "$cluster"
wait "$cluster"
says 'Start it' binnacle backup restore folder --dir single
binnacle up --dir single --api 7001 --store 0 --peer 0 --status-page off >single.log 2>&1 &
eventually configmap/last-words kubectl get configmap last-words -o name
finish
