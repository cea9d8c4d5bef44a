import { cpSync, readFileSync, rmSync } from 'node:fs'
import { describe, expect, it, onTestFinished } from 'vitest'
import { json, openWal, type Wal } from '../../src/index.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { ENCODINGS, importLines, readAll, sendRequest, UPGRADED } from './schema-programs.mjs'

describe.each(['0.1', '0.2'])('a log with a schema that release %s has written', release => {
  const inFolder = (name: string) => fromRoot('test', 'golden', `format-${release}-schemas`, name)
  const NAMES = Object.keys(ENCODINGS)

  function openCopy(name: string, encodings = UPGRADED): Promise<Wal<unknown>> {
    const directory = tempDirectory('golden')
    onTestFinished(() => rmSync(directory, { recursive: true }))
    cpSync(inFolder(name), directory, { recursive: true })
    return openWal(directory, { encoding: encodings[name]!(json) })
  }

  it.each(NAMES)('reads as it did then (%s)', async name => {
    for (const encodings of [ENCODINGS, UPGRADED]) {
      await using wal = await openCopy(name, encodings)
      expect(await readAll(wal)).toEqual(JSON.parse(readFileSync(inFolder('read.json'), 'utf8'))[name])
    }
  })

  it.each(['converting', 'renaming'])('refuses to append until the schema only checks (%s)', async name => {
    await using wal = await openCopy(name, ENCODINGS)
    await expect(importLines(wal, [1, 2, 3])).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
  })

  it.each(NAMES)('recognizes the retry of its request, and refuses another body (%s)', async name => {
    await using wal = await openCopy(name)
    expect(await sendRequest(wal, 0)).toBe(true)
    await expect(sendRequest(wal, 9)).rejects.toThrow(/key/)
  })

  it.each(NAMES.filter(name => name !== 'wrapped'))('resumes its import (%s)', async name => {
    await using wal = await openCopy(name)
    await importLines(wal, [1, 2, 3])
    expect((await readAll(wal)).map(({ n }) => n)).toEqual([0, 1, 2, 3])
  })

  it('refuses to resume an import whose checksum covers the dropped fields of a custom encoding', async () => {
    await using wal = await openCopy('wrapped')
    await expect(importLines(wal, [1, 2, 3])).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
    expect(wal.lastIndex).toBe(3)
  })
})
