#!/bin/sh
# Node.js 20.20.2 (its libuv 1.46.0) on Linux 6.18.
#
# Expected: process.resourceUsage().maxRSS is the peak memory of the process itself.
# Observed: a child starts with its parent's resident size, because getrusage(2) keeps the peak across exec. A memory
# limit in a child test therefore fails as the test runner grows. VmHWM in /proc/self/status is reset by exec.
set -eu
node -e '
const { execFileSync } = require("node:child_process")
const program = `
  const own = /VmHWM:\\s+(\\d+)/.exec(require("node:fs").readFileSync("/proc/self/status", "utf8"))[1]
  console.log(JSON.stringify({ maxRSS: process.resourceUsage().maxRSS >> 10, VmHWM: own >> 10 }))`
const child = () => JSON.parse(execFileSync(process.execPath, ["-e", program], { encoding: "utf8" }))
const before = child()
const taken = Buffer.alloc(400 << 20, 1)
const after = child()
console.log(process.version, "MiB of a child that does nothing:", before)
console.log(`the same, its parent holding ${taken.length >> 20} MiB:`, after)
process.exit(after.maxRSS > before.maxRSS + 300 && after.VmHWM < before.VmHWM + 100 ? 0 : 1)
'
