import { once } from 'node:events'
import { Readable, type Writable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { Log } from '../../src/common/backend/log.js'
import type { StreamInputOptions } from '../../src/common/types/write-streams.js'
import type { OpenLog } from '../helpers/controlled-log.js'
import { rejection, turns, until } from '../helpers/waiting.js'

type CreateStream = (log: Log<unknown, string>, options: StreamInputOptions) => Writable

/** Each mark is reached by four chunks. */
const MODES = [
  { input: 'data', highWaterMark: 4, chunk: 'word' },
  { input: 'entry', highWaterMark: 4, chunk: { data: 'word' } },
  { input: 'batch', highWaterMark: 4, chunk: ['word'] },
  { input: 'lines', highWaterMark: 20, chunk: 'word\n' },
] as const

export function highWaterMarkSuite(openLog: OpenLog, create: CreateStream): void {
  describe('an explicit highWaterMark', () => {
    test.each(MODES)('counts $input until the commit', async ({ chunk, ...options }) => {
      const { log, setDisk, close } = await openLog({ encoding: text() })
      const stream = create(log, options)
      const committedAtDrain: number[] = []
      stream.on('drain', () => committedAtDrain.push(log.committedIndex))
      setDisk('held')
      const results: boolean[] = []
      for (let n = 0; n < 4; n++) {
        results.push(stream.write(chunk))
        await turns()
      }
      expect(results).toEqual([true, true, true, false])
      expect(stream).toMatchObject({ writableLength: options.highWaterMark, writableNeedDrain: true })

      setDisk('ok')
      await once(stream, 'drain')
      expect(stream).toMatchObject({ writableLength: 0, writableNeedDrain: false })
      await finished(stream.end())
      expect(committedAtDrain).toEqual([4])
      await close()
    })

    test.each([undefined, { id: 'p' }])('keeps a source within the mark, with the producer %o', async producer => {
      const { log, close } = await openLog({ encoding: text() })
      let ahead = 0
      function* source() {
        for (let n = 1; n <= 40; n++) {
          ahead = Math.max(ahead, n - log.committedIndex)
          yield `word ${n}`
        }
      }
      await pipeline(source(), create(log, { highWaterMark: 4, producer }))
      expect([log.committedIndex, ahead]).toEqual([40, 4])
      await close()
    })

    test('still passes the chunks above the mark to the log', async () => {
      const { log, setDisk, close } = await openLog({ encoding: text() })
      const stream = create(log, { highWaterMark: 2 })
      setDisk('held')
      for (let n = 0; n < 10; n++) stream.write('word')
      await until(() => log.lastIndex === 10)
      setDisk('ok')
      await finished(stream.end())
      expect(log.committedIndex).toBe(10)
      await close()
    })

    test('does not stall on a line that is longer than the mark', async () => {
      const { log, close } = await openLog({ encoding: text() })
      await pipeline(Readable.from(['a', '', 'b\nc', 'd']), create(log, { input: 'lines', highWaterMark: 1 }))
      expect(log.committedIndex).toBe(2)
      await close()
    })

    test('fails a waiting pipeline if the commit fails', async () => {
      const { log, setDisk, close } = await openLog({ encoding: text() })
      setDisk('broken')
      const piping = pipeline(['a', 'b', 'c', 'd'], create(log, { highWaterMark: 2 }))
      expect(await rejection(piping)).toMatchObject({ code: 'WAL_FAILED' })
      await close()
    })
  })
}
