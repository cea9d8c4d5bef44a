import { rmSync } from 'node:fs'
import { pathToFileURL } from 'node:url'
import { expect, it, onTestFinished } from 'vitest'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { spawnSync } from '../helpers/sync-process.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/** Takes all descriptors for 20 ms after each call that names a segment or a cache file. */
const script = `
  import fs from 'node:fs'
  import { syncBuiltinESMExports } from 'node:module'
  import { setTimeout as sleep } from 'node:timers/promises'
  import { openWal } from ${JSON.stringify(pathToFileURL(fromRoot('dist/index.js')).href)}
  const wal = await openWal(process.argv[1], { compression: 'gzip' })
  await wal.append(Buffer.alloc(300_000), { key: 'a' })
  await wal.deleteKey('a', 'deleted')
  let shortages = 0
  for (const name of ['rename', 'link']) {
    const original = fs[name]
    fs[name] = (from, to, done) => original(from, to, error => {
      const taken = []
      try {
        for (;;) taken.push(fs.openSync('/dev/null'))
      } catch {
        // EMFILE ends the loop: every descriptor is taken.
      }
      shortages++
      setTimeout(() => taken.forEach(fd => fs.closeSync(fd)), 20)
      done(error)
    })
  }
  syncBuiltinESMExports()
  let report
  while (report === undefined && wal.status === 'open') report = await wal.compact().catch(() => sleep(30))
  console.log(wal.status, report?.compactedIndex, shortages > 1)
  await wal.close()
`

/** Rotates with one free descriptor, and then with none for longer than one system call is retried. */
const rotation = `
  import fs from 'node:fs'
  import { openWal } from ${JSON.stringify(pathToFileURL(fromRoot('dist/index.js')).href)}
  const wal = await openWal(process.argv[1])
  await wal.append('a')
  const taken = []
  const takeAll = () => {
    try {
      for (;;) taken.push(fs.openSync('/dev/null'))
    } catch {
      // EMFILE ends the loop: every descriptor is taken.
    }
  }
  takeAll()
  fs.closeSync(taken.pop())
  await wal.rotate()
  await wal.append('b')
  const { close } = fs
  fs.close = (fd, done) => close(fd, error => {
    fs.close = close
    takeAll()
    setTimeout(() => taken.forEach(fd => fs.closeSync(fd)), 2500)
    done(error)
  })
  for (const fd of taken.splice(0)) fs.closeSync(fd)
  await wal.rotate()
  console.log(wal.status, wal.segments().length, taken.length > 0)
  await wal.close()
`

it.skipIf(process.platform === 'win32').each([
  ['a compaction', script, 'open 2 true\n'],
  ['a rotation', rotation, 'open 3 true\n'],
])('keeps the log open while descriptors briefly run out during %s', (_, script, expected) => {
  assertBuildIsFresh()
  const directory = tempDirectory('descriptors')
  onTestFinished(() => rmSync(directory, { recursive: true }))
  const command = 'ulimit -n 128 && exec "$0" --input-type=module -e "$1" "$2"'
  const { stdout, stderr } = spawnSync('sh', ['-c', command, process.execPath, script, directory], {
    encoding: 'utf8',
    timeout: 60_000,
  })
  expect(stdout, stderr).toBe(expected)
})
