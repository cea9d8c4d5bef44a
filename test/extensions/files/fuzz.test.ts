/*
 * A model fuzzer. Writers append whole and torn lines to a few files, some of which begin with a shared header. The files
 * are renamed, copied and truncated, compressed, replaced, deleted and moved to new inodes, and the log loses power or is
 * restored. followFiles() runs with `once` at chosen moments, such as the middle of a copy. In the end, the log must have
 * each record once, in the order of its file. A record that copytruncate itself has destroyed may be missing.
 */
import * as fs from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { expect, it } from 'vitest'
import { followFiles } from '../../../src/extensions/files/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { ALL, setUp, storedIn } from './rig.js'

interface ModelFile {
  name: string
  readonly header: string
  readonly records: number[]
  /** What its writer has yet to write. */
  pending: string
  /** Set for a copy of less than 16 KiB that lacks stored lines. It cannot be told from an edit, and may be refused. */
  isShortCopy?: boolean
}

const banner = (count: number) => Array.from({ length: count }, (_, i) => `banner ${i} ${'='.repeat(44)}\n`).join('')
const HEADERS = ['', 'id,item\n', banner(4), banner(12)]
const recordsOf = (lines: unknown[]) => lines.flatMap(line => Number(/^rec-(\d+)-x*\.$/.exec(String(line))?.[1]) || [])
const seeds = Array.from({ length: IS_SOAK ? 200 : 3 }, (_, i) => (IS_SOAK ? Date.now() % 1e9 : 1) + i)

it.each(seeds)('stores each record once and in order (seed %i)', async seed => {
  const { root, inbox, path, open, run } = await setUp()
  const generator = new Random(seed)
  const random = (count: number) => generator.below(count)
  const pick = <T>(items: readonly T[]) => items[random(items.length)]!

  let fileSystem = new SimulatedFileSystem()
  let wal = await open('simulated', { fileSystem })
  let backup = fileSystem.crashImage({ seed: 0 })
  const look = () => followFiles(wal, inbox, { ...ALL, once: true, settleMs: 600_000 })
  const mayLook = () => random(2) === 0 && look()

  const files: ModelFile[] = []
  const rotated: ModelFile[] = []
  const destroyed = new Set<number>()
  let lastRecord = 0
  function create(name: string, header: string): ModelFile {
    fs.writeFileSync(path(name), '')
    files.push({ name, header, records: [], pending: header })
    return files.at(-1)!
  }
  const active = Array.from({ length: 1 + random(4) }, (_, i) => create(`app${i}.log`, pick(HEADERS)))

  function write(file: ModelFile, count: number, tears = false): void {
    let data = file.pending
    for (let i = 0; i < count; i++) {
      file.records.push(++lastRecord)
      data += `rec-${lastRecord}-${'x'.repeat(random(500) === 0 ? 9000 : random(120))}.\n`
    }
    const cut = tears && count > 0 ? data.length - 1 - random(6) : data.length
    fs.appendFileSync(path(file.name), data.slice(0, cut))
    file.pending = data.slice(cut)
  }
  async function writeInTwoSteps(name: string, bytes: Buffer): Promise<void> {
    const cut = bytes.length > 4096 ? 4096 * (1 + random(bytes.length >> 12)) : bytes.length
    fs.writeFileSync(path(name), bytes.subarray(0, cut))
    await mayLook()
    fs.appendFileSync(path(name), bytes.subarray(cut))
    await mayLook()
  }
  function retire(file: ModelFile, name: string): void {
    active[active.indexOf(file)] = create(file.name, file.header)
    rotated.push(Object.assign(file, { name }))
  }
  async function reopen(disk: SimulatedFileSystem): Promise<void> {
    await wal.close().catch(() => undefined)
    fileSystem = disk
    wal = await open('simulated', { fileSystem })
  }

  let rotations = 0
  const actions = {
    append: () => write(pick(active), pick([0, 1, 1, 2, 5, 20, 300]), random(4) === 0),
    look,
    rename() {
      const file = pick(active)
      write(file, 0)
      const name = `${file.name}.${++rotations}`
      fs.renameSync(path(file.name), path(name))
      retire(file, name)
    },
    async copytruncate() {
      const file = pick(active)
      write(file, 0)
      const name = `${file.name}-${++rotations}`
      await writeInTwoSteps(name, fs.readFileSync(path(file.name)))
      if (random(3) === 0) {
        write(file, 1)
        destroyed.add(lastRecord)
        file.isShortCopy = fs.statSync(path(name)).size < 16384
        await mayLook()
      }
      retire(file, name)
    },
    async compress() {
      const file = pick([undefined, ...rotated.filter(({ name }) => !name.endsWith('.gz'))])
      if (file === undefined) return
      await writeInTwoSteps(`${file.name}.gz`, gzipSync(fs.readFileSync(path(file.name))))
      fs.rmSync(path(file.name))
      file.name += '.gz'
    },
    async replace() {
      const { name } = pick(active)
      await writeInTwoSteps(`.${name}`, fs.readFileSync(path(name)))
      fs.renameSync(path(`.${name}`), path(name))
    },
    async remove() {
      const stored = new Set(recordsOf(await storedIn(wal)))
      const at = rotated.findIndex(({ records }) => records.every(each => stored.has(each) || destroyed.has(each)))
      if (at >= 0) fs.rmSync(path(rotated.splice(at, 1)[0]!.name))
      // An older backup would need that file.
      backup = fileSystem.crashImage({ seed: 1 })
    },
    smallFile: () => write(create(`job${files.length}.csv`, 'id,item\n'), 1 + random(2)),
    move() {
      fs.renameSync(inbox, join(root, 'old'))
      fs.cpSync(join(root, 'old'), inbox, { recursive: true, preserveTimestamps: random(2) === 0 })
      fs.rmSync(join(root, 'old'), { recursive: true })
    },
    async powerLoss() {
      fileSystem.crashAt(fileSystem.operations + 1 + random(6))
      await look().catch(error => expect(fileSystem.crashed, error).toBe(true))
      await reopen(fileSystem.crash({ seed: random(100) }))
    },
    restore: () => reopen(backup.crashImage({ seed: 1 })),
  }
  const weights: Record<keyof typeof actions, number> = {
    ...{ append: 30, look: 15, rename: 5, copytruncate: 5, compress: 4, replace: 2 },
    ...{ remove: 2, smallFile: 2, move: 1, powerLoss: 3, restore: 2 },
  }
  const weighted = Object.entries(actions).flatMap(([name, action]) =>
    Array<() => unknown>(weights[name as keyof typeof actions]).fill(action),
  )

  for (let step = 0; step < (IS_SOAK ? 150 : 80); step++) await pick(weighted)()
  for (const file of active) write(file, 1)
  const { unread } = await run({}, wal)

  const mayBeRefused = new Set(files.filter(file => file.isShortCopy).map(file => path(file.name)))
  expect(unread.filter(file => file.isRefused && !mayBeRefused.has(file.path))).toEqual([])
  const lines = await storedIn(wal)
  expect(lines.filter(line => !/^(rec-\d+-x*\.|id,item|banner \d+ ={44})$/.test(String(line)))).toEqual([])
  const stored = recordsOf(lines)
  expect(new Set(stored).size).toBe(stored.length)
  for (const { name, records } of files) {
    const expected = new Set(records.filter(record => !destroyed.has(record)))
    expect(
      stored.filter(record => expected.has(record)),
      name,
    ).toEqual([...expected])
  }
})
