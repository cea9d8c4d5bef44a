import { rmSync } from 'node:fs'
import { beforeAll, describe, it } from 'vitest'
import { check, Writer } from '../../helpers/kernel/fixtures.js'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

// libuv can use io_uring for file I/O, which bypasses the system calls that the other tests trace.
describe.runIf(process.platform === 'linux')('with UV_USE_IO_URING=1', () => {
  beforeAll(assertBuildIsFresh)

  it.each([
    ['O_DSYNC', {}, true],
    ['fsync', {}, false],
    ['ndjson', { format: 'ndjson' }, false],
  ] as const)('loses no acknowledged entries on SIGKILL: %s', async (_, options, dsync) => {
    const directory = tempDirectory('uring')
    try {
      let acknowledged = 0
      for (let round = 0; round < 3; round++) {
        const settings = { dsync, options: { ...options, segmentMaxBytes: 10_000 } }
        const writer = new Writer(directory, settings, ['env', 'UV_USE_IO_URING=1'])
        const from = acknowledged
        await writer.until(() => writer.acknowledged > from + 40)
        await writer.kill()
        acknowledged = await check(directory, Math.max(acknowledged, writer.acknowledged))
      }
    } finally {
      rmSync(directory, { recursive: true })
    }
  })
})
