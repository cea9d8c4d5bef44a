// The samples of a view in memory must not answer from inside an atomic batch, even while they catch up after a start.
import { transformSync } from 'rolldown/utils'
import { BehaviorSubject, filter, firstValueFrom, map } from 'rxjs'
import { expect, it, vi } from 'vitest'
import { isDeletion, json, type Wal } from '../../src/index.js'
import { observe } from '../../src/rxjs.js'
import { openLog } from '../helpers/open-log.js'
import { readProjectFile } from '../helpers/project-files.js'
import { snippetsOf } from '../helpers/snippets.js'
import { turns } from '../helpers/waiting.js'

const guide = 'docs/guides/projections.md'

/** Each batch leaves its view with the same answer, and passes through other answers. */
const SAMPLES = [
  {
    query: 'holderOf',
    code: snippetsOf(guide, readProjectFile(guide)).find(({ code }) => code.includes('function holderOf('))!.code,
    batch: ['nobody', 'nobody', 'ada'].map(by => ({ type: 'Claimed', by })),
    answer: 'ada',
  },
  {
    query: 'balance',
    code: readProjectFile('examples/recipes/in-memory-view.ts'),
    batch: [1, 1, -2].map(cents => ({ account: 'key', cents })),
    answer: 0,
  },
]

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

it.each(SAMPLES)('$query answers only at the end of a batch', async ({ query, code, batch, answer }) => {
  await using wal = await openLog(undefined, { encoding: json<unknown>() })
  const appendBatches = (length: number) =>
    Promise.all(Array.from({ length }, () => wal.appendBatch(batch, { key: 'key' })))
  await appendBatches(20_000)
  slowDownReplays(wal)

  const [withoutUsage] = code.split('\nawait wal.append(')
  const body = transformSync('sample.ts', withoutUsage!).code.replace(/^import .*/gm, '')
  const imports = { BehaviorSubject, filter, firstValueFrom, map, isDeletion, json, observe, openWal: () => wal }
  const start = new Function(`return async ({ ${Object.keys(imports)} }) => { ${body}; return ${query} }`)()
  const ask: (key: string) => Promise<unknown> = await start(imports)

  const answers: Promise<unknown>[] = []
  for (let round = 0; round < 30; round++) {
    answers.push(ask('key'))
    await appendBatches(100)
  }
  expect(new Set(await Promise.all(answers))).toEqual(new Set([answer]))
})
