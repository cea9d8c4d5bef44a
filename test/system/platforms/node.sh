#!/usr/bin/env bash
# Starts Node.js as another platform, in the current directory. Its child processes run as that platform too.
#
# Usage: node.sh windows|macos|arm64|armv7|s390x ARGUMENT...
#
# `macos` is a model that needs only Linux. The others need root and scripts/install-platforms.sh. Their mounts are
# private to this call and end with it.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
name=$1
shift
at=$(realpath -m "$here/../../../build/tools/platforms/$name")

if [ "$name" != macos ] && [ ! -e "$at/node/bin" ]; then
  echo "$name is not installed. Run as root: bash scripts/install-platforms.sh $name" >&2
  exit 1
fi

# Wine needs the libraries of Debian 13, and finds its own files only below /usr.
with_wine() {
  # Under Wine, Node.js cannot write to a Unix pipe or terminal.
  output=$(mktemp)
  trap 'rm -f "$output"' EXIT

  unshare --mount env -u TMPDIR -u NODE_EXTRA_CA_CERTS WINEPREFIX="$at/prefix" WINEDEBUG=-all \
    WINEDLLOVERRIDES=mscoree,mshtml= XDG_RUNTIME_DIR=/tmp WINEPATH="Z:$at/node/bin" sh -ec '
      mount --bind "$0/usr/share" /usr/share
      mount --bind "$0/usr/lib" /usr/lib
      exec /usr/lib/wine/wine64 "$@"' "$at/root" "$at/node/bin/node.exe" "$@" </dev/null >>"$output" 2>&1 &
  local wine=$!
  tail --follow --lines=+1 --sleep-interval=0.2 --pid=$wine "$output"
  wait $wine
}

# Usage: with_qemu QEMU_ARCHITECTURE ARGUMENT...
# A binfmt_misc instance of its own (Linux 6.7 or later) lets the emulated Node.js start child processes.
# Node.js does not run as root there. Root opens each directory of a path from / on, and qemu redirects / to QEMU_LD_PREFIX.
with_qemu() {
  local rule
  rule=$(sed "s#/usr/libexec/.*#$at/qemu/usr/bin/qemu-$1-static:F#" "$at/qemu/usr/lib/binfmt.d/qemu-$1.conf")
  shift
  QEMU_LD_PREFIX=$at/root exec unshare --user --map-root-user --mount sh -ec '
    mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
    printf %s "$0" >/proc/sys/fs/binfmt_misc/register
    exec unshare --map-user=1000 --map-group=1000 "$@"' "$rule" "$at/node/bin/node" "$@"
}

case $name in
  windows) with_wine "$@" ;;
  macos) NODE_OPTIONS="--require \"$here/macos-model.cjs\"" exec node "$@" ;;
  arm64) with_qemu aarch64 "$@" ;;
  armv7) with_qemu arm "$@" ;;
  s390x) with_qemu s390x "$@" ;;
esac
