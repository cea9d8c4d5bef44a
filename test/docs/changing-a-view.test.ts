// Follows the errors of a trimmed log to the scripts of the projections guide, and runs those.
import { transformSync } from 'rolldown/utils'
import { firstValueFrom } from 'rxjs'
import { beforeEach, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { json, openWal, snapshotStore } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { readProjectFile } from '../helpers/project-files.js'
import { snippetsOf } from '../helpers/snippets.js'

const guide = 'docs/guides/projections.md'
let fileSystem: SimulatedFileSystem

const openShop = () => openWal('/shop/log', { encoding: json<number>(), fileSystem })

/** Sells 1, 10, 100 and 1,000 of tea. The snapshot has the first three sales, and the log only the last two. */
beforeEach(async () => {
  fileSystem = new SimulatedFileSystem()
  await using wal = await openShop()
  for (const quantity of [1, 10, 100, 1000]) await wal.append(quantity)
  await snapshotStore('/shop/log/snapshots/totals', { revision: 1, fileSystem }).save(wal, 3, new Map([['tea', 111]]))
  await wal.truncateBefore(3)
})

async function runScriptOf(heading: string): Promise<void> {
  const section = readProjectFile(guide).split(`### ${heading}\n`)[1]!
  const [script] = snippetsOf(guide, section)
  const body = transformSync('script.ts', script!.code).code.replace(/^(import|export) .*/gm, '')
  const imports = {
    json,
    openWal: (directory: string, options: object) => openWal(`/${directory}`, { ...options, fileSystem }),
    snapshotStore: (directory: string, options: object) => snapshotStore(`/${directory}`, { ...options, fileSystem }),
  }
  await new Function(`return async ({ ${Object.keys(imports)} }) => { ${body} }`)()(imports)
  fileSystem = fileSystem.crash({ seed: 1 })
}

async function teaSold(name: string, revision: number): Promise<number> {
  await using wal = await openShop()
  const view = scanLog(wal, name, {
    initial: () => new Map<string, { sold: number }>(),
    evolve: (state, quantity) => state.set('tea', { sold: (state.get('tea')?.sold ?? 0) + quantity }),
    revision,
  })
  return (await firstValueFrom(view)).get('tea')!.sold
}

it('adds a view that counts the entries that are left, and only once', async () => {
  await expect(teaSold('largest-orders', 1)).rejects.toThrow(`${guide}#adding-a-view-later`)
  await runScriptOf('Adding a view later')
  expect(await teaSold('largest-orders', 1)).toBe(1100)
  await expect(runScriptOf('Adding a view later')).rejects.toThrow('already has a snapshot')
})

it('converts a view to a new revision, which continues after the old snapshot', async () => {
  await expect(teaSold('totals', 2)).rejects.toThrow(`${guide}#changing-a-view`)
  await runScriptOf('Changing a view')
  expect(await teaSold('totals', 2)).toBe(1111)
})

it('rolls back a change after the log has deleted the entries that followed the old snapshot', async () => {
  async function teaSoldByOldCode(): Promise<number | undefined> {
    await using wal = await openShop()
    await wal.truncateBefore(5, { keepHeld: true })
    const view = scanLog(wal, 'totals', {
      initial: () => new Map<string, number>(),
      evolve: (state, quantity) => state.set('tea', (state.get('tea') ?? 0) + quantity),
      revision: 1,
    })
    await wal.append(10_000)
    return (await firstValueFrom(view)).get('tea')
  }

  await runScriptOf('Changing a view')
  await teaSold('totals', 2)
  await expect(teaSoldByOldCode()).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  await runScriptOf('Rolling back a change')
  expect(await teaSoldByOldCode()).toBe(21_111)
})
