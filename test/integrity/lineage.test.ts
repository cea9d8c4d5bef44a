import { describe, expect, it } from 'vitest'
import type { Manifest } from '../../src/codec/metadata/manifest.js'
import type { Epoch, SegmentHeader } from '../../src/codec/record/format.js'
import { traceLineage } from '../../src/integrity/lineage.js'
import type { Survey } from '../../src/integrity/survey.js'
import { buildChain } from '../../src/segments/catalog/chain.js'
import type { SegmentFile } from '../../src/segments/model/segment.js'
import { rejection } from '../helpers/waiting.js'

const epoch = { counter: 1, id: '1'.repeat(16), startIndex: 1 }

/** Segment `id` of a log with ten entries per segment. */
function segment(id: number, patch: Partial<SegmentHeader> = {}, fileBytes = 10_000): SegmentFile {
  const firstIndex = 10 * id - 9
  const predecessor = id === 1 ? undefined : { id: id - 1, lastIndex: firstIndex - 1, endOffset: 9000 }
  const header = { logId: 'log', id, firstIndex, epoch, begins: id === 1, predecessor, ...patch }
  return { path: `/log/${id}`, id, firstIndex, header: header as SegmentHeader, contentStart: 4096, fileBytes }
}

function survey(files: SegmentFile[], patch: Partial<Manifest> = {}, isManifestRebuilt = false): Survey {
  const manifest = { logId: 'log', firstIndex: 1, newestId: 5, epochs: [epoch], recoveryPoint: { index: 0 }, ...patch }
  return { files, manifest, isManifestRebuilt } as unknown as Survey
}

const five = [1, 2, 3, 4, 5].map(id => segment(id))
const without = (...ids: number[]) => five.filter(({ id }) => !ids.includes(id))
const idsOf = ({ links }: ReturnType<typeof traceLineage>) => links.map(({ file }) => file.id)

describe('traceLineage', () => {
  it('links each segment of an intact log to its successor', () => {
    const { links, firstIndex, problems } = traceLineage(survey(five))
    expect([links.map(({ file }) => file.id), firstIndex, problems]).toEqual([[1, 2, 3, 4, 5], 1, []])
    expect(links.map(({ successor }) => successor?.id)).toEqual([2, 3, 4, 5, undefined])
  })

  it('reports every missing segment', () => {
    const found = traceLineage(survey(without(2, 4)))
    expect(idsOf(found)).toEqual([1, 3, 5])
    expect(found.links.map(({ successor }) => successor?.id)).toEqual([undefined, undefined, undefined])
    expect(found.problems).toMatchObject([
      { finding: { kind: 'missing', lastIndex: 40 }, missingId: 4, follows: { id: 3 } },
      { finding: { kind: 'missing', lastIndex: 20 }, missingId: 2, follows: { id: 1 } },
    ])
  })

  it('leaves short files to the content scan', () => {
    const truncated = [segment(1, {}, 8000), ...five.slice(1)]
    expect(traceLineage(survey(truncated)).problems).toEqual([])
    expect(() => buildChain(truncated, survey(truncated).manifest)).toThrow(/has 8000 bytes/)
  })

  it('accepts any first segment if the manifest is missing', () => {
    const rest = survey(without(1, 2), { firstIndex: 21 }, true)
    expect(traceLineage(rest)).toMatchObject({ firstIndex: 21, problems: [] })
  })

  const other: Epoch = { ...epoch, id: 'f'.repeat(16) }
  it.each<[string, SegmentFile[], Partial<Manifest>]>([
    ['one in the middle is missing', without(3), {}],
    ['the first two are missing', without(1, 2), {}],
    ['the newest is missing', without(5), {}],
    ['one is from another log', [...without(2), segment(2, { logId: 'other' })], {}],
    ['one was renamed', [...without(4), segment(4, { id: 7 })], {}],
    ['two have the same ID', [...five, { ...segment(3), path: '/log/3 again' }], {}],
    ['one is from a diverged copy', [...without(2), segment(2, { epoch: other })], {}],
    ['the manifest is from a diverged copy', five, { epochs: [other] }],
  ])('reports the same first problem as buildChain: %s', async (_what, files, patch) => {
    const corrupted = survey(files, patch)
    const { problems } = traceLineage(corrupted)
    const error = await rejection((async () => buildChain(files, corrupted.manifest))())
    const { kind, message, segment: path } = problems[0]!.finding
    expect(error).toMatchObject({ code: 'WAL_CORRUPT', kind, ...(path !== undefined && { segment: path }) })
    expect((error as Error).message.startsWith(message)).toBe(true)
  })
})
