// The recipe for a view in memory must not answer from inside an atomic batch, even while it catches up after a start.
import { transformSync } from 'rolldown/utils'
import { expect, it, vi } from 'vitest'
import { isDeletion, json, type Wal } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'
import { readProjectFile } from '../helpers/project-files.js'
import { turns } from '../helpers/waiting.js'

/** Leaves the view with the same answer, and passes through other answers. */
const BATCH = [1, 1, -2].map(cents => ({ account: 'key', cents }))

/** Makes each replay wait inside some batches and before it ends, as on a slow disk, so that another can overtake it. */
function slowDownReplays(wal: Wal<unknown>): void {
  const replay = wal.replay.bind(wal)
  async function* slowReplay(from: number) {
    for await (const entry of replay(from)) {
      yield entry
      if (entry.index % 100 === 1) await turns(1)
    }
    await turns(3)
  }
  vi.spyOn(wal, 'replay').mockImplementation(slowReplay as never)
}

it('answers only at the end of a batch', async () => {
  await using wal = await openLog(undefined, { encoding: json<unknown>() })
  const appendBatches = (length: number) =>
    Promise.all(Array.from({ length }, () => wal.appendBatch(BATCH, { key: 'key' })))
  await appendBatches(20_000)
  slowDownReplays(wal)

  const [withoutUsage] = readProjectFile('examples/recipes/in-memory-view.ts').split('\nawait wal.append(')
  const body = transformSync('sample.ts', withoutUsage!).code.replace(/^import .*/gm, '')
  const imports = { isDeletion, json, openWal: () => wal }
  const start = new Function(`return async ({ ${Object.keys(imports)} }) => { ${body}; return balance }`)()
  const ask: (key: string) => Promise<unknown> = await start(imports)

  const answers: Promise<unknown>[] = []
  for (let round = 0; round < 30; round++) {
    answers.push(ask('key'))
    await appendBatches(100)
  }
  expect(new Set(await Promise.all(answers))).toEqual(new Set([0]))
})
