import { Readable, type Transform, Writable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import { lines } from '../../../src/index.js'
import { nextTurn } from '../../../src/util/timers.js'
import { range } from '../../helpers/log-fixture.js'
import { checkEach, namesOf, product, sample, type Tier } from './cells.js'
import { errorOf, settles } from './stage.js'

/** More than the 16 that the stream buffers. */
const LENGTH = 40

/** Each reads all values into `values`, and rejects with the error of the stream. */
const WAYS = {
  async 'a fast loop'(stream, values) {
    for await (const value of stream) values.push(value)
  },
  async 'a slow loop'(stream, values) {
    for await (const value of stream) await nextTurn().then(() => values.push(value))
  },
  "'data' events": (stream, values) => finished(stream.on('data', value => values.push(value))),
  'a slow destination'(stream, values) {
    const write = (value: unknown, _: unknown, callback: () => void) => {
      values.push(value)
      setImmediate(callback)
    }
    stream.pipe(new Writable({ objectMode: true, highWaterMark: 1, write }))
    return finished(stream)
  },
  async 'one read() in each iteration'(stream, values) {
    const ended = finished(stream)
    ended.catch(() => undefined)
    for (; !stream.destroyed; await nextTurn()) {
      const value = stream.read()
      if (value !== null) values.push(value)
    }
    return ended
  },
} satisfies Record<string, (stream: Transform, values: unknown[]) => Promise<void>>

const CELLS = product({
  badLine: [undefined, 1, 2, 16, 17, 18, 33, LENGTH],
  chunkBytes: [3, 50, 1000],
  hasLastNewline: [true, false],
})

async function check(way: keyof typeof WAYS, { badLine, chunkBytes, hasLastNewline }: (typeof CELLS)[number]) {
  // The first value is falsy.
  const all = range(0, LENGTH - 1)
  const text = all.map((value, i) => (i + 1 === badLine ? '{oops' : value)).join('\n') + (hasLastNewline ? '\n' : '')
  const stream = lines({ as: 'json' })
  const values: unknown[] = []
  const read = errorOf(WAYS[way](stream, values))
  void errorOf(pipeline(Readable.from(text.match(new RegExp(`.{1,${chunkBytes}}`, 'gs'))!), stream))

  const error = await settles('the reader', read)
  expect({ line: error?.line, values }).toEqual({ line: badLine, values: all.slice(0, badLine && badLine - 1) })
  if (badLine === undefined) expect(error).toBeUndefined()
}

export function linesSuite(tier: Tier): void {
  describe('lines() emits every line before a bad one, however it is read', () => {
    it.for(namesOf(WAYS))('%s', way =>
      checkEach(sample(CELLS, tier, { quick: 16, long: Infinity }, way), cell => check(way, cell)),
    )
  })
}
