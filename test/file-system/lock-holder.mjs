// Tries to take the lock at argv[2] and prints the result. Holds it until killed, or exits immediately with `try`.
// test/helpers/bundled.ts bundles it, because the package does not export the file system.
import { hostname } from 'node:os'
import { nodeFileSystem } from '../../src/file-system/node.ts'

const [path, duration] = process.argv.slice(2)
const owner = JSON.stringify({ pid: process.pid, host: hostname(), startedAt: Date.now() })
try {
  const lock = await nodeFileSystem.lock(path, owner)
  console.log(lock ? 'held' : 'refused')
  if (lock && duration !== 'try') setInterval(() => {}, 60_000)
} catch (error) {
  console.log(`${error.code}: ${error.message}`)
}
