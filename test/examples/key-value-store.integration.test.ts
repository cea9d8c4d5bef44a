// Kills 'durable-in-memory-state/key-value-store.ts' with SIGKILL at each step of a snapshot, on the real file system.
import { cpSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { writeProgram } from '../docs/programs.js'
import { runNode } from '../helpers/process.js'
import { range } from '../system/contract/fixture.js'
import { workingDirectory } from './harness.js'
import { Changes, changeAt, MIB, SOURCE } from './key-value-harness.js'

const KEYS = 200

/** A snapshot begins with a listing of the older ones. Its steps are all calls but those that store entries. */
const VICTIM = String.raw`
  import fs from 'node:fs'
  import { syncBuiltinESMExports } from 'node:module'

  const { directory, step } = JSON.parse(process.argv[2])
  const paths = new Map()
  let isOpen = false
  let steps, progress

  for (const name of ['readdir', 'open', 'write', 'writev', 'fsync', 'fdatasync', 'rename', 'unlink']) {
    const original = fs[name]
    fs[name] = (target, ...rest) => {
      const [path, done] = [paths.get(target) ?? String(target), rest.pop()]
      if (name === 'readdir' && isOpen && path.endsWith('state')) steps ??= 0
      const isStep = steps >= 0 && name !== 'readdir' && (name === 'unlink' || !/\.wal|\.idx|watermark/.test(path))
      original(target, ...rest, (error, result, ...more) => {
        if (name === 'open') paths.set(result, path)
        if (isStep && (++steps === step || name + ' ' + path.match(/[a-z]+$/) === step)) {
          fs.writeSync(1, JSON.stringify(progress))
          process.kill(process.pid, 'SIGKILL')
        }
        done(error, result, ...more)
      })
    }
  }
  syncBuiltinESMExports()

  const changeAt = ${changeAt}
  const { openKeyValueStore } = await import('./main.mjs')
  const store = await openKeyValueStore(directory, error => Promise.reject(error))
  isOpen = true
  const first = store.wal.committedIndex
  for (let n = first; n < first + 10_000; n += 25) {
    progress = { acknowledged: n, submitted: n + 25 }
    const changes = Array.from({ length: 25 }, (_, i) => changeAt(n + i + 1, ${KEYS}))
    await Promise.all(changes.map(({ key, value }) => (value === undefined ? store.delete(key) : store.set(key, value))))
  }`

it('has every acknowledged change after a kill at any step of a snapshot, and frees its disk', async () => {
  const cwd = writeProgram(SOURCE)
  writeFileSync(join(cwd, 'victim.mjs'), VICTIM)
  const root = workingDirectory()
  const [directory, copy] = [join(root, 'store'), join(root, 'copy')]

  for (const step of [...range(1, 24).reverse(), 'unlink snapshot', 'unlink wal', 'write tmp', 'rename tmp']) {
    const { ended, output } = await runNode(['victim.mjs', JSON.stringify({ directory, step })], {
      cwd,
      timeoutMs: 100_000,
    })
    expect(ended, `step ${step}: ${output}`).toBe('SIGKILL')
    // The check opens a copy, so that the next process has to recover too.
    cpSync(directory, copy, { recursive: true })
    const changes: Changes = Object.assign(new Changes(KEYS), JSON.parse(output))
    await changes.checkReopened(undefined, { directory: copy })
    rmSync(copy, { recursive: true })
  }

  const names = readdirSync(directory, { recursive: true, encoding: 'utf8' })
  expect(names.reduce((sum, name) => sum + statSync(join(directory, name)).size, 0)).toBeLessThan(14 * MIB)
}, 300_000)
