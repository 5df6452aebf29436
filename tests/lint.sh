#!/usr/bin/env bash
# usage: lint.sh python|go   Checks the formatting of the sources in that language, and runs their linters.
set -euo pipefail
cd "$(dirname "$0")/.."

lint_python() {
  local typed=(
    bench scripts/book_preprocessor.py tests/testbed tests/nodes tests/releases/commands
    tests/kubernetes/{conformance,forecasts,upstream} tests/faults/{drills,limits,past}
    tests/clients/*.py tests/clients/connections/{rig,*.py} tests/clients/runbooks
  )
  local untyped=(tests/clients/python/{suite,transports}.py tests/clients/stacks tests/clients/connections/clients)
  ruff format --no-cache --line-length 120 --check "${typed[@]}" "${untyped[@]}"
  ruff check --no-cache --line-length 120 --extend-select ANN,B,UP --ignore ANN401 "${typed[@]}"
  ruff check --no-cache --line-length 120 --ignore BLE001 "${untyped[@]}"
  # Suites import the test bed through symlinks, which mypy would take for duplicates.
  mypy --strict --exclude '(?<!tests)/testbed/' --cache-dir /dev/null "${typed[@]}"
}

lint_go() {
  local module unformatted modules=(bench/client-go tests/clients/{go,operator})
  unformatted=$("$(go env GOROOT)/bin/gofmt" -l "${modules[@]}" tests/clients/connections)
  [ -z "$unformatted" ] || { echo "not formatted: $unformatted" >&2; return 1; }
  for module in "${modules[@]}"; do go vet -C "$module" ./...; done
  go vet -C tests/clients/operator ../connections/clients/client.go
}

"lint_$1"
