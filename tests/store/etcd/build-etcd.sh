#!/usr/bin/env bash
# Builds a real etcd from its published Go modules, to compare with. Usage: build-etcd.sh VERSION PROGRAM, e.g. 3.6.16.
# A PROGRAM whose name is etcdctl or etcdutl becomes that tool.
# Needs Go; a minute and a half of one processor, less when its modules are there already.
set -euo pipefail
version=$1 program=$(realpath -m "$2")
case ${program##*/} in
  etcdctl | etcdutl) source=${program##*/} package=go.etcd.io/etcd/${program##*/}/v3 query=version ;;
  *) source=server package=. query=--version ;;
esac
if [ -x "$program" ] && "$program" "$query" | grep -x "etcd.* [Vv]ersion: $version" >/dev/null; then exit 0; fi
module=$(mktemp -d "${TMPDIR:-/tmp}/etcd-$version.XXXXXX")
trap 'rm -rf "$module"' EXIT
cd "$module"
printf 'module binnacle/etcd\n\ngo 1.24\n' >go.mod
[ "$source" != server ] || cat >main.go <<'GO'
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() { etcdmain.Main(os.Args) }
GO
go get "go.etcd.io/etcd/$source/v3@v$version"
[ "$source" != server ] || go mod tidy
go build -trimpath -o "$program" "$package"
"$program" "$query" | sed -n 1p
