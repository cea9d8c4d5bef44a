import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { isModifying } from '../../src/extensions/testing/simulation/operation.js'
import { surveyLog } from '../../src/integrity/survey.js'
import { closedImage, type Files, restore, withFile } from '../helpers/segments/image.js'
import { walError } from '../helpers/waiting.js'

const runSurvey = (fs: SimulatedFileSystem) => surveyLog(fs, '/log')
const kindsOf = ({ findings }: Awaited<ReturnType<typeof runSurvey>>) => findings.map(({ kind }) => kind)

/** Corrupts the listed slots of a two-slot file. */
function withSlots(files: Files, path: string, ...slots: number[]): Files {
  const bytes = Buffer.from(files.get(path)!)
  for (const slot of slots) bytes.fill(7, slot * 4096 + 100, slot * 4096 + 200)
  return withFile(files, path, bytes)
}

describe.each(['binary', 'ndjson'] as const)('surveyLog, format %s', format => {
  const image = closedImage(undefined, format)

  it('describes an intact log without writing', async () => {
    const { files, segments } = await image
    const fs = await restore(files)
    fs.onOperation = ({ kind, path }) => {
      if (isModifying(kind)) throw new Error(`${kind} of ${path}`)
    }
    const survey = await runSurvey(fs)
    expect(survey).toMatchObject({ isManifestRebuilt: false, headerless: [], findings: [], format: { name: format } })
    expect(survey.files.map(({ path }) => path)).toEqual(segments)
    expect(survey.watermark).toMatchObject({ index: 8 })
    expect(fs.openFiles).toBe(0)
  })

  it('reports a corrupt manifest slot and uses the other', async () => {
    const { files } = await image
    for (const slot of [0, 1]) {
      const survey = await runSurvey(await restore(withSlots(files, '/log/manifest', slot)))
      expect([survey.isManifestRebuilt, kindsOf(survey), survey.manifest.firstIndex]).toEqual([false, ['manifest'], 1])
    }
  })

  it.each(['corrupted', 'missing'])('infers a %s manifest from the segments', async how => {
    const { files, segments } = await image
    const mutated =
      how === 'missing' ? withFile(files, '/log/manifest', undefined) : withSlots(files, '/log/manifest', 0, 1)
    const survey = await runSurvey(await restore(mutated))
    expect([survey.isManifestRebuilt, kindsOf(survey), survey.files.length]).toEqual([
      true,
      ['manifest'],
      segments.length,
    ])
    expect(survey.manifest).toMatchObject({ format, firstIndex: 1, closed: false })
    expect(survey.manifest.logId).toBe(survey.files[0]!.header.logId)
  })

  it('uses the file name if a segment header is unreadable', async () => {
    const { files, segments } = await image
    const bytes = Buffer.from(files.get(segments[1]!)!).fill(0, 0, 300)
    const survey = await runSurvey(await restore(withFile(files, segments[1]!, bytes)))
    expect(survey.headerless).toEqual([{ path: segments[1], id: 2, firstIndex: 4, fileBytes: bytes.length }])
    expect(survey.findings).toMatchObject([{ kind: 'corrupt', segment: segments[1], offset: 0, firstIndex: 4 }])
    expect(survey.files).toHaveLength(segments.length - 1)
  })

  it('reports a segment that is not a regular file', async () => {
    const { files, segments } = await image
    const fs = await restore(withFile(files, segments[1]!, undefined))
    fs.placeOther(segments[1]!)
    const survey = await runSurvey(fs)
    expect(survey.findings).toMatchObject([{ kind: 'foreign', segment: segments[1] }])
    expect(survey.headerless).toEqual([])
  })

  it('throws WAL_NOT_FOUND only without a manifest and segments', async () => {
    const fs = new SimulatedFileSystem()
    await walError(runSurvey(fs), 'WAL_NOT_FOUND')
    await fs.createDirectory('/log')
    await walError(runSurvey(fs), 'WAL_NOT_FOUND')
    fs.place('/log/manifest', Buffer.alloc(8192, 7))
    expect(kindsOf(await runSurvey(fs))).toEqual(['manifest'])
  })

  it('throws I/O errors that do not indicate corruption', async () => {
    const fs = await restore((await image).files)
    fs.failNth(1, { error: 'EACCES', filter: ({ kind, path }) => kind === 'open' && path.endsWith('.wal') })
    expect((await walError(runSurvey(fs), 'WAL_IO')).cause).toMatchObject({ code: 'EACCES' })
  })
})
