import { describe, expect, it } from 'vitest'
import {
  closedImage,
  fillThreeSegments,
  type Image,
  killedImage,
  withBitFlipped,
  withFile,
} from '../helpers/segments/image.js'
import { IS_SOAK } from '../helpers/tier.js'
import { checkOutcome, type Outcome, sweep } from './outcome.js'

const NEWLINE = 10
/** Odd, so that every bit position is covered. */
const STRIDE = IS_SOAK ? 1 : 53

const closed = () => closedImage(fillThreeSegments, 'ndjson')
const killed = (withWatermark = false) => killedImage(fillThreeSegments, { format: 'ndjson', withWatermark })

const linesOf = (bytes: Buffer) => bytes.toString('latin1').trimEnd().split('\n')
const fileOf = (lines: readonly string[]) => Buffer.from(`${lines.join('\n')}\n`, 'latin1')

function assertRejected(outcome: Outcome, name: string): void {
  if (outcome.kind !== 'rejected') throw new Error(`${name}: ${outcome.kind}`)
  if (outcome.error.code !== 'WAL_CORRUPT') throw new Error(`${name}: ${outcome.error.code}`, { cause: outcome.error })
}

describe('trailing data in an NDJSON log', () => {
  const tails = (image: Image): [string, Buffer][] => {
    const first = linesOf(image.files.get(image.segments[0]!)!)
    return [
      ['zeros', Buffer.alloc(10_000)],
      ['no newline', Buffer.alloc(10_000, 'x')],
      ['newlines', Buffer.alloc(10_000, NEWLINE)],
      ['bytes of all kinds', Buffer.from(Array.from({ length: 10_000 }, (_, i) => (i * 7919) >> 3))],
      ['lines of JSON', Buffer.from('{"index":16}\n'.repeat(500))],
      ['a header', fileOf(first.slice(0, 1))],
      ['commits of an older segment', fileOf(first.slice(1))],
      ['its own last lines again', fileOf(linesOf(image.files.get(image.segments.at(-1)!)!).slice(-3))],
    ]
  }

  it.each([
    ['closed cleanly', closed],
    ['killed', () => killed()],
  ])('is ignored if the log was %s', async (_, make) => {
    const image = await make()
    const path = image.segments.at(-1)!
    for (const [name, tail] of tails(image)) {
      const files = withFile(image.files, path, Buffer.concat([image.files.get(path)!, tail]))
      expect([name, await checkOutcome(files, image)]).toEqual([name, { kind: 'intact' }])
    }
  })
})

describe('an NDJSON log with corrupt lines', () => {
  it('is rejected for any line covered by the watermark', async () => {
    const image = await killed(true)
    const path = image.segments.at(-1)!
    function* flips() {
      for (let bit = 0; bit < image.files.get(path)!.length * 8; bit += STRIDE)
        yield { name: `bit ${bit}`, files: withBitFlipped(image.files, path, bit) }
    }
    await sweep(flips(), image, assertRejected)
  })

  it.each([
    ['a missing line', (lines: string[]) => lines.filter((_, i) => i !== 2)],
    ['a duplicate line', ([header, one, ...rest]: string[]) => [header!, one!, one!, ...rest]],
    ['an empty line', ([header, ...rest]: string[]) => [header!, '', ...rest]],
  ])('is rejected for %s', async (_, edit) => {
    const image = await closed()
    for (const path of image.segments) {
      const bytes = fileOf(edit(linesOf(image.files.get(path)!)))
      assertRejected(await checkOutcome(withFile(image.files, path, bytes), image), path)
    }
  })

  it('is rejected for lines from another segment', async () => {
    const image = await closed()
    const [first, second, last] = image.segments.map(path => linesOf(image.files.get(path)!))
    const mixed: [number, string[]][] = [
      [0, [first![0]!, ...second!.slice(1)]],
      [1, [second![0]!, ...last!.slice(1)]],
      [2, [last![0]!, ...first!.slice(1)]],
      [2, [first![0]!, ...last!.slice(1)]],
    ]
    for (const [segment, lines] of mixed)
      assertRejected(
        await checkOutcome(withFile(image.files, image.segments[segment]!, fileOf(lines)), image),
        `${segment}`,
      )
  })
})
