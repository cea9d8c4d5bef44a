import { describe, expect, it } from 'vitest'
import { createFormat } from '../../src/codec/create-format.js'
import { surveyLog } from '../../src/integrity/survey.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { isModifying } from '../../src/testing/simulation/operation.js'
import { walError } from '../helpers/waiting.js'
import { closedImage, type Files, restore, withFile } from './image.js'

const look = (fs: SimulatedFileSystem) => surveyLog(fs, '/log', createFormat)
const kindsOf = ({ findings }: Awaited<ReturnType<typeof look>>) => findings.map(({ kind }) => kind)

/** Damages both slots of a file, or one of them. */
function withSlots(files: Files, path: string, ...slots: number[]): Files {
  const bytes = Buffer.from(files.get(path)!)
  for (const slot of slots) bytes.fill(7, slot * 4096 + 100, slot * 4096 + 200)
  return withFile(files, path, bytes)
}

describe.each(['binary', 'ndjson'] as const)('a survey of a directory, format %s', format => {
  const image = closedImage(undefined, format)

  it('tells what is there, finds nothing wrong with it, and changes nothing', async () => {
    const { files, segments } = await image
    const fs = await restore(files)
    fs.onOperation = ({ kind, path }) => {
      if (isModifying(kind)) throw new Error(`${kind} of ${path}`)
    }
    const survey = await look(fs)
    expect(survey).toMatchObject({ isManifestRebuilt: false, headerless: [], findings: [], format: { name: format } })
    expect(survey.files.map(({ path }) => path)).toEqual(segments)
    expect(survey.watermark).toMatchObject({ index: 8 })
    expect(fs.openFiles).toBe(0)
  })

  it('notes that one slot of the manifest is damaged, and believes the other', async () => {
    const { files } = await image
    for (const slot of [0, 1]) {
      const survey = await look(await restore(withSlots(files, '/log/manifest', slot)))
      expect([survey.isManifestRebuilt, kindsOf(survey), survey.manifest.firstIndex]).toEqual([false, ['manifest'], 1])
    }
  })

  it.each(['damaged', 'missing'])('guesses a manifest that is %s from the segments', async how => {
    const { files, segments } = await image
    const given =
      how === 'missing' ? withFile(files, '/log/manifest', undefined) : withSlots(files, '/log/manifest', 0, 1)
    const survey = await look(await restore(given))
    expect([survey.isManifestRebuilt, kindsOf(survey), survey.files.length]).toEqual([
      true,
      ['manifest'],
      segments.length,
    ])
    expect(survey.manifest).toMatchObject({ format, firstIndex: 1, closed: false })
    expect(survey.manifest.logId).toBe(survey.files[0]!.header.logId)
  })

  it('goes on where a header cannot be read, with what the name says', async () => {
    const { files, segments } = await image
    const bytes = Buffer.from(files.get(segments[1]!)!).fill(0, 0, 300)
    const survey = await look(await restore(withFile(files, segments[1]!, bytes)))
    expect(survey.headerless).toEqual([{ path: segments[1], id: 2, firstIndex: 4, fileBytes: bytes.length }])
    expect(survey.findings).toMatchObject([{ kind: 'corrupt', segment: segments[1], offset: 0, firstIndex: 4 }])
    expect(survey.files).toHaveLength(segments.length - 1)
  })

  it('notes what has the name of a segment and is none', async () => {
    const { files, segments } = await image
    const fs = await restore(withFile(files, segments[1]!, undefined))
    fs.placeOther(segments[1]!)
    const survey = await look(fs)
    expect(survey.findings).toMatchObject([{ kind: 'foreign', segment: segments[1] }])
    expect(survey.headerless).toEqual([])
  })

  it('says that there is no log only where nothing speaks for one', async () => {
    const fs = new SimulatedFileSystem()
    await walError(look(fs), 'WAL_NOT_FOUND')
    await fs.createDirectory('/log')
    await walError(look(fs), 'WAL_NOT_FOUND')
    fs.place('/log/manifest', Buffer.alloc(8192, 7))
    expect(kindsOf(await look(fs))).toEqual(['manifest'])
  })

  it('throws what is no damage: a disk that does not answer', async () => {
    const fs = await restore((await image).files)
    fs.failNth(1, { error: 'EACCES', filter: ({ kind, path }) => kind === 'open' && path.endsWith('.wal') })
    expect((await walError(look(fs), 'WAL_IO')).cause).toMatchObject({ code: 'EACCES' })
  })
})
