// Runs the samples that copy entries from one log into another.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { transformSync } from 'rolldown/utils'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { isDeletion, type Wal } from '../../src/index.js'
import { startSink } from '../helpers/http-sink.js'
import { range } from '../helpers/log-fixture.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { startProgram } from '../helpers/program.js'
import { recipeCode, writeProgram } from '../helpers/samples/programs.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { walError } from '../helpers/waiting.js'

describe('piping one log into another', () => {
  const track = closeAfterEach()
  const code = /async function\* repeatDeletions.*(?=console\.log)/s.exec(recipeCode('pipe-logs'))!
  const pipe: (source: Wal<string>, target: Wal<string>) => Promise<void> = new Function(
    'pipeline',
    'isDeletion',
    `return async (source, target) => { ${transformSync('pipe.ts', code[0]).code} }`,
  )(pipeline, isDeletion)

  const payloads = async (wal: Wal<string>) => (await wal.replay().toArray()).map(({ data }) => data)

  /** Two logs that have 'a' and 'b', each under a key of that name, and a backup of each from before 'b'. */
  async function piped() {
    const root = tempDirectory('piping')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const open = async (name: string) => track(await openLog(join(root, name)))
    const [source, target] = [await open('source'), await open('target')]
    await pipe(source, target)
    await source.append('a', { key: 'a' })
    await pipe(source, target)
    await source.backup(join(root, 'source-backup'))
    await target.backup(join(root, 'target-backup'))
    await source.append('b', { key: 'b' })
    await pipe(source, target)
    return { source, target, open }
  }

  it('continues after compact() has erased the last piped entry', async () => {
    const { source, target } = await piped()
    await source.deleteKey('b', 'deleted')
    await source.compact()
    await pipe(source, target)
    await pipe(source, target)
    expect(await payloads(target)).toEqual(['a', 'b', 'deleted'])
    expect(await target.replay({ key: 'b' }).toArray()).toEqual([])
  })

  it('continues whenever compact() runs, also for a key that is used again', async () => {
    const { source, target } = await piped()
    for (const step of [() => source.deleteKey('b', 'deleted'), () => source.append('again', { key: 'b' })]) {
      await step()
      await pipe(source, target)
      for (const wal of [source, target]) await wal.compact()
      await pipe(source, target)
    }
    expect(await payloads(target)).toEqual(await payloads(source))
  })

  it('continues if only piped entries were deleted', async () => {
    const { source, target } = await piped()
    for (const wal of [source, target]) await wal.truncateBefore(3)
    await pipe(source, target)
    await source.append('c')
    await pipe(source, target)
    expect(await payloads(target)).toEqual(['c'])
  })

  it('fails if an entry was deleted before it was piped', async () => {
    const { source, target } = await piped()
    await source.deleteKey('b', 'deleted')
    await source.append('c')
    await source.truncateBefore(4)
    await walError(pipe(source, target), 'WAL_TRUNCATED')
    expect(await payloads(target)).toEqual(['a', 'b'])
  })

  it('fills a target again that was restored or truncated', async () => {
    const { source, target, open } = await piped()
    await target.truncateAfter(1)
    await source.append('c')
    for (const wal of [target, await open('target-backup')]) {
      await pipe(source, wal)
      expect(await payloads(wal)).toEqual(['a', 'b', 'c'])
    }
  })

  it('fails if the source was restored, truncated or reset', async () => {
    const { source, target, open } = await piped()
    await source.truncateAfter(1)
    for (const wal of [source, await open('source-backup')]) {
      await wal.appendBatch(['x', 'y'])
      await walError(pipe(wal, target), 'WAL_TRUNCATED')
    }
    await source.reset(1)
    await walError(pipe(source, target), 'WAL_TRUNCATED')
    expect(await payloads(target)).toEqual(['a', 'b'])
  })

  it.each(['retention', 'compact()'])('fails if %s has removed the reused index from such a source', async cause => {
    const { source, target, open } = await piped()
    await source.truncateAfter(1)
    for (const wal of [source, await open('source-backup')]) {
      await wal.append('x', { key: 'x' })
      if (cause === 'retention') await wal.append('y').then(index => wal.truncateBefore(index))
      else await wal.deleteKey('x', 'deleted').then(() => wal.compact())
      expect(await walError(pipe(wal, target), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after' })
    }
    expect(await payloads(target)).toEqual(['a', 'b'])
  })

  it('still notices such a source after the target was truncated', async () => {
    const { source, target } = await piped()
    await source.append('c')
    await pipe(source, target)
    await target.truncateAfter(1)
    await source.reset(1)
    await source.appendBatch(['x', 'y'])
    await source.truncateBefore(2)
    await walError(pipe(source, target), 'WAL_TRUNCATED')
  })

  it('continues after runs that failed or overlapped, and does not collect producers', async () => {
    const { source, target } = await piped()
    const failing = vi.spyOn(source, 'readable').mockImplementation(() => expect.unreachable())
    for (const data of ['c', 'd']) {
      await source.append(data)
      for (const _ of [1, 2]) await expect(pipe(source, target)).rejects.toThrow()
    }
    expect(await target.producers()).toHaveLength(2)
    failing.mockRestore()

    await Promise.allSettled([pipe(source, target), source.append('e').then(() => pipe(source, target))])
    await pipe(source, target)
    await source.truncateBefore(await source.append('f'))
    await pipe(source, target)
    expect(await payloads(target)).toEqual([...'abcdef'])
    expect(await target.producers()).toHaveLength(2)
  })
})

describe('the small log for a sink', () => {
  /** Writes several times what the large log holds. Every 50th line is an error. */
  const WRITER = `
    import { pipeline } from 'node:stream/promises'
    const lineOf = n => ({ n, level: n % 50 === 0 ? 'error' : 'info', text: 'x'.repeat(1000) })
    await pipeline(Array.from({ length: 750 }, (_, i) => lineOf(i + 1)), wal.writable({ producer: { id: 'lines' } }))
    console.log('written')`

  it('lets the large log go on during an outage, and delivers every selected line after a kill', async () => {
    const sink = await startSink(() => 503)
    const code = recipeCode('small-log-for-a-sink').replace('1e9', '1 << 18')
    const cwd = writeProgram(`process.env.PAGER_URL = '${sink.url}'\n${code}${WRITER}`)
    const wait = { timeout: 60_000 }

    const first = startProgram(cwd, 'main.mjs')
    await vi.waitFor(() => expect(first.stdout, first.stderr).toBe('written\n'), wait)
    await first.kill()

    sink.answer = () => 204
    startProgram(cwd, 'main.mjs')
    const expected = new Set(range(1, 15).map(n => n * 50))
    await vi.waitFor(() => expect(new Set(sink.stored.map(line => JSON.parse(line).n))).toEqual(expected), wait)
  })
})
