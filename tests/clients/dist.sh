#!/usr/bin/env bash
# What `cargo xtask dist` makes, used as far as a machine without a container engine can: dist.sh PROGRAM XTASK. Packs the
# program twice and compares the bytes; installs the Debian package into a folder; unpacks the image and runs it in a
# chroot. Needs root, and the programs of `cargo xtask deep packages --install`.
set -euo pipefail
source "$(dirname "$0")/../testbed/lib.sh"
program=$(realpath "$1") xtask=$(realpath "$2")
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
require_programs zsh fish man groff systemd-analyze

step "packing twice gives the same bytes"
export SOURCE_DATE_EPOCH=1700000000
strip -o "$work/binnacle" "$program"
for run in one two; do "$xtask" dist --binary "$work/binnacle" --compression 1 --out "$work/$run"; done
diff -r "$work/one" "$work/two"
rm -r "$work/two"

step "the Debian package"
deb=("$work"/one/binnacle_*.deb)
dpkg-deb --info "${deb[0]}"
root=$work/root
mkdir -p "$root/var/lib/dpkg/info" "$root/var/lib/dpkg/updates" "$root/etc"
touch "$root/var/lib/dpkg/status"
dpkg --root="$root" --log=/dev/null --force-depends --force-script-chrootless --install "${deb[0]}"
"$root/usr/bin/binnacle" --version
dpkg-deb --fsys-tarfile "${deb[0]}" | tar -xO --wildcards '*/doc/binnacle/NOTICE' | cmp - NOTICE
"$root/usr/lib/binnacle/etcd" --version | grep '^etcd Version: 3.6'

step "shell completions"
share=$root/usr/share
bash -n "$share/bash-completion/completions/binnacle"
bash -c "source '$share/bash-completion/completions/binnacle'
  COMP_WORDS=(binnacle local) COMP_CWORD=1; _binnacle binnacle local binnacle; printf '%s\n' \"\${COMPREPLY[@]}\"" |
  grep -x local-cluster
zsh -n "$share/zsh/vendor-completions/_binnacle"
fish --no-execute "$share/fish/vendor_completions.d/binnacle.fish"
grep -q Register-ArgumentCompleter "$share/binnacle/completion.ps1"

step "manual pages format without warnings, and have the flags"
for page in "$share"/man/man1/*.1; do
  said=$(groff -man -Tutf8 -ww -z "$page" 2>&1 | grep -v 'cannot break line\|cannot adjust line' || true)
  [ -z "$said" ] || { echo "$said" >&2; exit 1; }
done
MANWIDTH=100 man --local-file "$share/man/man1/binnacle-up.1" | grep -e '--nodes'
MANWIDTH=100 man --local-file "$share/man/man1/binnacle-store.1" | grep -e '--quota-backend-bytes'

step "systemd units"
sed -i "s#/usr/bin/binnacle#$root/usr/bin/binnacle#" "$root"/usr/lib/systemd/system/*.service
systemd-analyze verify --man=no "$root"/usr/lib/systemd/system/*.service

step "the image's digests match, and the binary needs nothing but its layer"
image=$work/one/image
for blob in "$image"/blobs/sha256/*; do
  [ "$(sha256sum <"$blob" | cut -d' ' -f1)" = "$(basename "$blob")" ]
done
layer=$(python3 - "$image" <<'PYTHON'
import json, pathlib, sys
image = pathlib.Path(sys.argv[1])
read = lambda descriptor: json.loads((image / "blobs" / descriptor["digest"].replace(":", "/")).read_text())
manifest = read(json.loads((image / "index.json").read_text())["manifests"][0])
assert read(manifest["config"])["config"]["Entrypoint"] == ["binnacle"]
print(image / "blobs" / manifest["layers"][0]["digest"].replace(":", "/"))
PYTHON
)
mkdir "$work/container"
tar -xzf "$layer" -C "$work/container"
inside=("$(command -v chroot)" --userspec=65532:65532 "$work/container")
export PATH=/usr/bin:$PATH
"${inside[@]}" etcdctl version
"${inside[@]}" binnacle up --dir /data --api 0 --store 0 --peer 0 --status-page off >"$work/said" 2>&1 &
wait_for_up "$work/said"
cat "$work/said"
kill -TERM $!
wait $!
grep -q '^stopped' "$work/said"
finish
