#!/usr/bin/env bash
# Scaffolds a Kubebuilder project in DIRECTORY/guestbook, with all that `make test` needs to run offline:
# kubebuilder.sh DIRECTORY. The Makefile and the tests stay as Kubebuilder wrote them.
set -euo pipefail
operator=$(realpath "$(dirname "$0")/../operator")
mkdir -p "$1"
cd "$1"
[ ! -e guestbook/.complete ] || exit 0
export CGO_ENABLED=0

[ -x bin/kubebuilder ] || GOBIN=$PWD/bin go install sigs.k8s.io/kubebuilder/v4@v4.16.0
rm -rf guestbook
mkdir guestbook
cd guestbook
../bin/kubebuilder init --domain example.com --repo example.com/guestbook --fetch-deps=false

# The module versions of the test operator, whose packages are already in Go's build cache.
cp "$operator"/go.{mod,sum} .
go mod edit -module example.com/guestbook
../bin/kubebuilder create api --group webapp --version v1 --kind Guestbook --resource --controller --make=false

# The manager's main package has no tests, and would compile most of an API server.
rm -r cmd
make generate envtest vet
go test -cover -run '^$' ./...
touch .complete
