import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, it } from 'vitest'
import { check, Writer } from '../../helpers/kernel/fixtures.js'
import { requireRoot } from '../../helpers/machine.js'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

requireRoot('strace')

describe('an interrupted system call', () => {
  beforeAll(assertBuildIsFresh)

  it.each(['pwrite64', 'fdatasync', 'fsync'])('retries %s after EINTR', async call => {
    const directory = tempDirectory('eintr')
    try {
      const inject = ['-e', `trace=${call}`, '-e', `inject=${call}:error=EINTR:when=1+3`]
      const strace = ['strace', '-f', '-qq', '-o', join(directory, 'trace'), ...inject]
      const log = join(directory, 'log')
      const writer = new Writer(log, { dsync: false, options: { segmentMaxBytes: 5000 }, entries: 60 }, strace)
      await writer.ended()
      expect(writer.messages.at(-1)).toEqual({ closed: true })
      expect(await check(log, 60)).toBe(60)
    } finally {
      rmSync(directory, { recursive: true })
    }
  })
})
