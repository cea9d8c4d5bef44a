// Makes this process behave as on an overloaded machine: now and then, its event loop stalls, or a sync returns late.
// `npm run soak -- slow-machine` loads this into each test worker and into the Node.js programs that a test starts.
const fs = require('node:fs')
const { syncBuiltinESMExports } = require('node:module')
const { setTimeout, clearTimeout } = require('node:timers')

// Captured, because tests replace them.
const { random } = Math
const now = performance.now.bind(performance)

/** Exceeds the default of `slowSyncMs`, and the many intervals and waits of up to three seconds. */
const longDelayMs = () => 3100 + 400 * random()

let timer
let gapMs
let nextSlowSyncAt

/** The gaps double, so that short tests meet a stall, and long ones still finish. */
function scheduleStall() {
  timer = setTimeout(() => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, longDelayMs())
    gapMs *= 2
    scheduleStall()
  }, gapMs * random()).unref()
}

function syncDelayMs() {
  if (now() < nextSlowSyncAt) return 0
  const delayMs = longDelayMs()
  nextSlowSyncAt = now() + delayMs + 4 * gapMs * random()
  return delayMs
}

// A write to a file that was opened with O_DSYNC is a sync too.
for (const name of ['fsync', 'fdatasync', 'write', 'writev']) {
  const original = fs[name]
  fs[name] = new Proxy(original, {
    apply(_, self, args) {
      const delayMs = syncDelayMs()
      if (delayMs === 0) return original.apply(self, args)
      const callback = args.pop()
      return original.call(self, ...args, (...result) => setTimeout(callback, delayMs, ...result))
    },
  })
}
syncBuiltinESMExports()

/** Begins again with short gaps. */
exports.restart = () => {
  clearTimeout(timer)
  gapMs = 300
  nextSlowSyncAt = now() + gapMs * random()
  scheduleStall()
}
exports.restart()
