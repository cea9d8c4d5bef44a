import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { onTestFinished, test } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { Encoding, Entry } from '../../src/common/types/entries.js'
import type { Wal, WalFollower } from '../../src/common/types/log.js'
import type { Chunk, Cursor } from '../../src/common/types/reading.js'
import { DiskSwitch } from '../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal } from '../../src/index.js'
import { type Clock, systemClock } from '../../src/util/clock.js'
import { ManualClock } from './manual-clock.js'
import { type LogOptions, openLog } from './open-log.js'
import { tempDirectory } from './temp-directory.js'

/** The storage for one log under test, with access to its files. */
export interface Fixture {
  readonly directory: string
  /** Opens the log with the encoding `text()`. It is closed when the test ends. */
  open(options?: LogOptions): Promise<Wal<string>>
  openAs<Out, In>(encoding: Encoding<In, Out>, options?: LogOptions): Promise<Wal<Out, In>>
  names(): Promise<string[]>
  read(name: string): Buffer
  write(name: string, bytes: Uint8Array): Promise<void>
  remove(name: string): void
}

/** A fixture with a manual clock and fault injection. */
export interface SimulatedFixture extends Fixture {
  readonly clock: ManualClock
  readonly fs: SimulatedFileSystem
  /** Sets the outcome of subsequent segment writes. */
  setDisk(state: 'ok' | 'held' | 'full' | 'broken'): void
  /** Opens a follower with the system clock. The caller closes it. */
  follow(): Promise<WalFollower<string>>
}

/** Creates empty storage for each test. `hasFiles` is false for a backend without segment files, such as JetStream. */
export type FixtureFactory = (() => Fixture) & { hasFiles?: boolean }
export type SimulatedFixtureFactory = (() => SimulatedFixture) & { hasFiles?: boolean }

/** Returns a `test` function for behavior that only the file log has: segments, sync policies and its caches. */
export function fileLogTest({ hasFiles = true }: FixtureFactory): (title: string, body: () => Promise<void>) => void {
  return hasFiles ? test : () => undefined
}

/** Fixtures on the real file system, with the system clock. */
export function realFixtures(base: LogOptions = {}): FixtureFactory {
  return () => {
    const root = tempDirectory('contract')
    const directory = join(root, 'log')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const open = opener(directory, base, systemClock)
    const pathOf = (name: string) => join(directory, name)
    return {
      directory,
      open: options => open(text(), options),
      openAs: open,
      names: async () => readdirSync(directory).sort(),
      read: name => readFileSync(pathOf(name)),
      async write(name, bytes) {
        mkdirSync(directory, { recursive: true })
        writeFileSync(pathOf(name), bytes)
      },
      remove: name => rmSync(pathOf(name), { recursive: true }),
    }
  }
}

/** Fixtures on a simulated disk, with a manual clock. */
export function simulatedFixtures(base: LogOptions = {}): SimulatedFixtureFactory {
  return () => {
    const fs = new SimulatedFileSystem()
    const disk = new DiskSwitch(fs)
    const clock = new ManualClock()
    const directory = '/log'
    const open = opener(directory, { ...base, fileSystem: fs }, clock, () => disk.set('ok'))
    return {
      directory,
      clock,
      fs,
      setDisk: state => disk.set(state),
      follow: () => followWal(directory, { fileSystem: fs, encoding: text(), pollIntervalMs: 1 }),
      open: options => open(text(), options),
      openAs: open,
      names: async () => (await fs.list(directory)).filter(name => name !== 'consumers').sort(),
      read: name => fs.contents(`${directory}/${name}`),
      async write(name, bytes) {
        if ((await fs.stat(directory)) === undefined) await fs.createDirectory(directory)
        fs.place(`${directory}/${name}`, bytes)
      },
      remove: name => fs.remove(`${directory}/${name}`),
    }
  }
}

function opener(directory: string, base: LogOptions, clock: Clock, beforeClosing = () => {}) {
  return async <Out, In>(encoding: Encoding<In, Out>, options: LogOptions = {}): Promise<Wal<Out, In>> => {
    const merged = { ...base, ...options }
    const wal = await openLog(directory, { ...merged, clock, encoding })
    // Many tests fail the log on purpose, so close() may reject.
    onTestFinished(() => {
      beforeClosing()
      return wal.close().catch(() => undefined)
    })
    return wal
  }
}

/** Appends the entries sequentially. */
export async function appendEach(wal: Wal<string>, ...data: string[]): Promise<void> {
  for (const one of data) await wal.append(one)
}

/** Appends `count` entries of the form 'entry <index>'. */
export async function fill(wal: Wal<string>, count: number): Promise<void> {
  const next = wal.lastIndex + 1
  const data = Array.from({ length: count }, (_, i) => `entry ${next + i}`)
  await Promise.all(data.map(one => wal.append(one)))
}

export async function collectEntries<T>(cursor: AsyncIterable<Entry<T>>): Promise<Entry<T>[]> {
  const entries: Entry<T>[] = []
  for await (const entry of cursor) entries.push(entry)
  return entries
}

export async function collectIndexes(cursor: AsyncIterable<Entry<unknown>>): Promise<number[]> {
  return (await collectEntries(cursor)).map(entry => entry.index)
}

export async function collectData<T>(cursor: AsyncIterable<Entry<T>>): Promise<T[]> {
  return (await collectEntries(cursor)).map(entry => entry.data)
}

export async function collectChunks<T>(cursor: Cursor<T>): Promise<Chunk<T>[]> {
  const chunks: Chunk<T>[] = []
  for await (const chunk of cursor.chunks()) chunks.push(chunk)
  return chunks
}

/** The integers from `first` to `last`, inclusive. */
export function range(first: number, last: number): number[] {
  return Array.from({ length: Math.max(0, last - first + 1) }, (_, i) => first + i)
}

/** The text encoding, recording every value that it decodes. */
export function spyTextEncoding(): { encoding: Encoding<string, string>; decoded: string[] } {
  const decoded: string[] = []
  const decode = (stored: Buffer) => {
    decoded.push(String(stored))
    return String(stored)
  }
  return { encoding: { ...text(), decode }, decoded }
}

/** Returns [lastIndex, committedIndex, durableIndex]. */
export function watermarks({ lastIndex, committedIndex, durableIndex }: Wal<unknown, never>): number[] {
  return [lastIndex, committedIndex, durableIndex]
}
