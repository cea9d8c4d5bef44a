// Preloaded into a process. At its exit, writes its peak RSS in KiB to the file PEAK_FILE.
// process.resourceUsage().maxRSS would not do: on Linux, a child inherits the peak of its parent.
const { readFileSync, writeFileSync } = require('node:fs')

process.on('exit', () => {
  const [, kib] = /VmHWM:\s+(\d+)/.exec(readFileSync('/proc/self/status', 'latin1'))
  writeFileSync(process.env.PEAK_FILE, kib)
})
