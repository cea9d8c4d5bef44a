#!/usr/bin/env bash
# Runs the unit tier under Wine or the macOS model. Further arguments go to Vitest, such as a folder to run.
#
# Usage: unit-tier.sh windows|macos [ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/../../.."
node=$PWD/test/system/platforms/node.sh
name=$1
shift
npm run --silent build

# Vitest and TypeScript have native binaries, so Wine gets a copy of the project with dependencies of its own.
if [ "$name" = windows ]; then
  bash scripts/install-platforms.sh windows
  copy=${TMPDIR:-/tmp}/walrus-wal-on-windows
  mkdir -p "$copy"
  cmp --silent package-lock.json "$copy/package-lock.json" || rm -rf "$copy/node_modules"
  find "$copy" -mindepth 1 -maxdepth 1 ! -name node_modules -exec rm -rf {} +
  git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents -t "$copy"
  cp -r --parents dist build/inspector-page.json "$copy"
  cd "$copy"
  [ -d node_modules ] || npm ci --silent --ignore-scripts --no-audit --os=win32 --cpu=x64
fi

exec bash "$node" "$name" node_modules/vitest/vitest.mjs run --project 'unit*' "$@"
