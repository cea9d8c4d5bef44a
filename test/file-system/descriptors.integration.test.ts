import { spawnSync } from 'node:child_process'
import { rmSync } from 'node:fs'
import { pathToFileURL } from 'node:url'
import { expect, it, onTestFinished } from 'vitest'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/** Leaves 0 to 3 descriptors free for 50 ms, while compact() rotates and rewrites, and caches are written. */
const script = `
  import { closeSync, openSync } from 'node:fs'
  import { setTimeout as sleep } from 'node:timers/promises'
  import { openWal } from ${JSON.stringify(pathToFileURL(fromRoot('dist/index.js')).href)}
  const wal = await openWal(process.argv[1], { compression: 'gzip' })
  for (const free of [0, 1, 2, 3]) {
    await wal.append(Buffer.alloc(300_000), { key: 'a' })
    await wal.deleteKey('a', 'deleted')
    const taken = []
    try {
      for (;;) taken.push(openSync('/dev/null'))
    } catch {}
    taken.splice(0, free).forEach(fd => closeSync(fd))
    const compacted = wal.compact().catch(() => undefined)
    await sleep(50)
    taken.forEach(fd => closeSync(fd))
    await compacted
    console.log(wal.status, (await wal.compact()).compactedIndex)
  }
  await wal.close()
`

it.skipIf(process.platform === 'win32')('keeps the log open while descriptors briefly run out', () => {
  assertBuildIsFresh()
  const directory = tempDirectory('descriptors')
  onTestFinished(() => rmSync(directory, { recursive: true }))
  const command = 'ulimit -n 128 && exec "$0" --input-type=module -e "$1" "$2"'
  const { stdout, stderr } = spawnSync('sh', ['-c', command, process.execPath, script, directory], { encoding: 'utf8' })
  expect(stdout, stderr).toBe('open 2\nopen 4\nopen 6\nopen 8\n')
})
