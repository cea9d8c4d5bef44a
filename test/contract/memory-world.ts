import { onTestFinished } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { Encoding, Wal, WalOptions } from '../../src/core/types.js'
import { MemoryStorage } from '../../src/testing/memory/memory-storage.js'
import { type MemoryWal, openMemory } from '../../src/testing/open-memory.js'
import type { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { ManualClock } from '../helpers/manual-clock.js'
import type { SimulatedFixture } from './fixture.js'

/** A world without files, for the suites that every log passes. Whoever asks it for a file asks for too much. */
export function memoryWorld(): SimulatedFixture {
  const storage = new MemoryStorage()
  const clock = new ManualClock()
  const opened = new Set<MemoryWal<unknown, never>>()
  let disk: Parameters<MemoryWal<unknown>['setDisk']>[0] = 'ok'
  const openAs = async <Out, In>(encoding: Encoding<In, Out>, given: WalOptions = {}): Promise<Wal<Out, In>> => {
    // What says how files are written has no meaning here, and most tests that set it are about something else.
    const { segmentMaxBytes: _s, readCacheBytes: _r, io: _i, sync: _y, format: _f, rotation: _o, ...options } = given
    const wal = openMemory({ ...options, storage, encoding: encoding as unknown as Encoding<never, unknown> }, clock)
    wal.setDisk(disk)
    opened.add(wal)
    onTestFinished(() => {
      wal.setDisk('ok')
      return wal.close()
    })
    return wal as unknown as Wal<Out, In>
  }
  const noFiles = (): never => {
    throw new Error('a log in memory has no files')
  }
  return {
    directory: 'memory',
    clock,
    get fs(): SimulatedFileSystem {
      return noFiles()
    },
    setDisk(state) {
      disk = state
      for (const wal of opened) wal.setDisk(state)
    },
    open: options => openAs(text(), options),
    openAs,
    names: noFiles,
    read: noFiles,
    write: noFiles,
    remove: noFiles,
  }
}
