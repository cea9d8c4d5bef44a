#!/bin/sh
# Linux 6.13 or newer (seen on 6.18.44, ext4 on a virtio disk; Node.js 20.20.2 only issues the calls).
#
# Expected: an fstat between two O_DIRECT|O_DSYNC overwrites costs only the system call.
# Observed: the write after the fstat takes about 1.5 times as long. With multigrain timestamps (Linux 6.13), querying a
# file's times makes the next write update them, which dirties the inode. An fstat of another file has no effect.
set -eu
# /tmp may be a tmpfs.
work=$(mktemp -d -p "${1:-/var/tmp}")
trap 'rm -rf "$work"' EXIT
uname -sr
stat -f -c 'file system: %T' "$work"

cat >"$work/write.mjs" <<'JS'
import { constants, fstatSync, openSync, writeSync } from 'node:fs'

const { O_CREAT, O_DIRECT, O_DSYNC, O_RDWR } = constants
const open = name => openSync(new URL(name, import.meta.url), O_CREAT | O_RDWR | O_DIRECT | O_DSYNC)
const file = open('file')
const other = open('other')
// WebAssembly memory is page-aligned, as O_DIRECT requires.
const memory = new Uint8Array(new WebAssembly.Memory({ initial: 16 }).buffer)
writeSync(file, memory, 0, 1 << 20, 0)

const ways = { 'no fstat': () => {}, 'fstat of another file': () => fstatSync(other), 'fstat of the file': () => fstatSync(file) }
const taken = Object.fromEntries(Object.keys(ways).map(way => [way, []]))
for (let round = 0; round < 60; round++) {
  for (const [way, look] of Object.entries(ways)) {
    for (let i = 0; i < 50; i++) {
      look()
      const before = performance.now()
      writeSync(file, memory, 0, 4096, 4096 * (i % 256))
      taken[way].push(performance.now() - before)
    }
  }
}
const median = values => values.sort((a, b) => a - b)[values.length >> 1]
const [none, another, own] = Object.values(taken).map(median)
for (const way in ways) console.log(`write after ${way}: ${(median(taken[way]) / none).toFixed(2)} of a write without`)
process.exit(own / none > 1.15 && another / none < 1.1 ? 0 : 1)
JS
node "$work/write.mjs"
