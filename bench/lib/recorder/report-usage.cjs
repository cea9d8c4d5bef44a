// Preload this to get the cost of a whole process on file descriptor 3, which leaves the program's output alone.
const { writeSync } = require('node:fs')

process.on('exit', () => {
  const { user, system } = process.cpuUsage()
  writeSync(3, JSON.stringify({ cpuMs: (user + system) / 1000, elapsedMs: performance.now() }))
})
