import { expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { recipeCode, writeProgram } from '../helpers/samples/programs.js'

it('processes every segment under retention, however slow the work is', async () => {
  const recipe = recipeCode('sealed-segments')
  // The work on the first segment lasts until the writer is far beyond `maxSegments`.
  const cwd = writeProgram(`
    import { setTimeout } from 'node:timers/promises'
    import { lastValueFrom, take, toArray } from 'rxjs'
    import { health } from 'walrus-wal'
    const written = Promise.withResolvers()
    ${recipe.replace('// Do your work here', 'await written.promise //')}
    const counting = lastValueFrom(counts.pipe(take(29), toArray()))
    for (let i = 0; i < 29 * 2 + 1; i++) await wal.append('word')
    written.resolve()
    console.log((await counting).join(''), health(wal).ok)

    await wal.rotate()
    while ((await wal.segments()).length > 4) await setTimeout(10)`)
  const { ended, output } = await runNode(['--no-warnings', 'main.mjs'], { cwd, timeoutMs: 60_000 })
  expect({ ended, output }).toEqual({ ended: 0, output: `${'2'.repeat(29)} true\n` })
})

it('delays an erasure on a quiet log until rotate()', async () => {
  const recipe = recipeCode('sealed-segments')
  const cwd = writeProgram(`
    ${recipe.replace('maxEntries: 2', 'maxEntries: 100')}
    await wal.append('word')
    await wal.rotate()
    await firstValueFrom(counts)

    counts.subscribe()
    await wal.append('ada@example.org', { key: 'person-7' })
    const index = await wal.deleteKey('person-7', 'erased')
    console.log((await wal.compact()).heldBy.join())

    await wal.rotate()
    await wal.waitForProcessed('segments', index)
    console.log((await wal.compact()).erasedEntries)`)
  const { ended, output } = await runNode(['--no-warnings', 'main.mjs'], { cwd, timeoutMs: 60_000 })
  expect({ ended, output }).toEqual({ ended: 0, output: "consumer 'segments'\n1\n" })
})
