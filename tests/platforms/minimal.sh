#!/usr/bin/env bash
# Types the README's two commands as a user without root, in a minimal Debian that has only Rust and a C compiler, and
# prints what each took. Needs root, debootstrap and a Debian mirror. The commit HEAD is built.
#
#   minimal.sh [FOLDER]    keeps the system and its builds in FOLDER
set -euo pipefail
cd "$(dirname "$0")/../.."

if [ -z "${IN_OWN_MOUNTS:-}" ]; then
  root=${1:-$(mktemp -d)}
  [ -n "${1:-}" ] || trap 'rm -rf --one-file-system "$root"' EXIT

  # Cargo needs the certificates to fetch crates.
  debootstrap --variant=minbase --include=ca-certificates,gcc,libc6-dev bookworm "$root" >/dev/null
  chmod 755 "$root" # mktemp lets only root enter it
  echo '127.0.0.1 localhost' >"$root/etc/hosts" # Debian's installer writes it
  chroot "$root" useradd --create-home user
  mkdir -p "$root"/home/user/{binnacle,.cargo} "$root/opt/rust"
  git archive HEAD | tar -x -C "$root/home/user/binnacle"

  # The crates are fetched out here, so that the commands can run without a network.
  cargo fetch --locked --quiet
  cp -r "${CARGO_HOME:-$HOME/.cargo}/registry" "$root/home/user/.cargo/"
  chroot "$root" chown -R user: /home/user

  IN_OWN_MOUNTS=1 tests/testbed/isolate "$0" "$root"
  exit
fi

root=$1
mount --bind "$root" "$root"
mount --bind -o ro "$(rustc --print sysroot)" "$root/opt/rust"
mount -t proc proc "$root/proc"
mount --rbind /dev "$root/dev"

typed() {
  local TIMEFORMAT="  %0R s; CPU time %0U s + %0S s"
  echo "\$ $1"
  time chroot --userspec=user:user "$root" env -i HOME=/home/user PATH=/opt/rust/bin:/usr/bin:/bin \
    CARGO_NET_OFFLINE=true bash -c "cd ~/binnacle && $1" >"$root/said" 2>&1 || { tail -n 80 "$root/said"; return 1; }
  cat "$root/said" >>"$root/all-said"
  echo "  target: $(du -sm "$root/home/user/binnacle/target" | cut -f1) MiB"
}

typed 'cargo test --workspace'
typed 'cargo test --workspace'
typed 'cargo run --release -- up --nodes 3 --detach'
typed 'target/release/binnacle doctor && target/release/binnacle down'
