// Runs every step and prints one JSON line for each. With arguments, acts as a child process of a step.
import { children, removeLogs, steps } from './runtime-steps.mjs'

const LIMIT_MS = 30_000

/** Returns the step's error message, or null. */
async function runStep(step) {
  let timer
  const late = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error(`timed out after ${LIMIT_MS / 1000} seconds`)), LIMIT_MS)
  })
  try {
    await Promise.race([step(), late])
    return null
  } catch (reason) {
    return String(reason?.message ?? reason)
  } finally {
    clearTimeout(timer)
  }
}

async function runAll() {
  for (const [name, step] of Object.entries(steps)) console.log(JSON.stringify({ name, fault: await runStep(step) }))
  removeLogs()
  process.exit(0)
}

const [child, directory] = process.argv.slice(2)
await (child ? children[child](directory) : runAll())
