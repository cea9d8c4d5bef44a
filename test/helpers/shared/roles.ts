import { rmSync } from 'node:fs'
import { constants } from 'node:os'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'
import type { File } from '../../../src/common/backend/file-system.js'
import { type SharedWal, type ShareOptions, shareWal } from '../../../src/extensions/shared/index.js'
import { nodeFileSystem } from '../../../src/file-system/node.js'
import { type Encoding, openWal, type Wal, type WalOptions } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { tempDirectory } from '../temp-directory.js'

/** 'openWal()' is the reference: a test that passes for it must pass for the others. */
export const ROLES = ['openWal()', 'the owner', 'a non-owner'] as const
export type Role = (typeof ROLES)[number]

type DiskState = 'ok' | 'held' | 'full' | 'broken'

function systemError(code: 'ENOSPC' | 'EIO' | 'EMFILE' | 'EACCES'): Error {
  return Object.assign(new Error(`${code}: injected`), { code, errno: -constants.errno[code] })
}

/** A shared log needs the real file system, so the faults of DiskSwitch are injected into that. */
function injectFaults(directory: string) {
  let state: DiskState = 'ok'
  let released = deferred<void>()
  let openError: Error | undefined
  const { open, openSync } = nodeFileSystem
  const assertCanOpen = (path: string) => {
    if (openError !== undefined && path.startsWith(directory)) throw openError
  }
  const withFault =
    <A extends unknown[], R>(write: (...args: A) => Promise<R>) =>
    async (...args: A) => {
      if (state === 'held') await released.promise
      if (state === 'full' || state === 'broken') throw systemError(state === 'full' ? 'ENOSPC' : 'EIO')
      return write(...args)
    }
  const wrap = (file: File) =>
    Object.assign(file, { write: withFault(file.write.bind(file)), writev: withFault(file.writev!.bind(file)) })
  nodeFileSystem.open = async (path, ...rest) => {
    assertCanOpen(path)
    const file = await open(path, ...rest)
    return path.startsWith(directory) && path.endsWith('.wal') ? wrap(file) : file
  }
  nodeFileSystem.openSync = (path, mode) => {
    assertCanOpen(path)
    return openSync(path, mode)
  }
  return {
    setDisk(next: DiskState) {
      state = next
      released.resolve()
      released = deferred()
    },
    failOpens: (code?: 'EMFILE' | 'EACCES') => void (openError = code && systemError(code)),
    restore: () => void Object.assign(nodeFileSystem, { open, openSync }),
  }
}

/** Opens a log in a role. `owned` is the `Wal` that writes, `first` is the object that has opened it, and `wal` is the object under test. */
export async function openInRole<Out, In>(role: Role, options: WalOptions & { encoding: Encoding<In, Out> }) {
  const root = tempDirectory('shared')
  const directory = join(root, 'log')
  const { restore, ...faults } = injectFaults(directory)
  const opened: { close(): Promise<void> }[] = []
  const close = async () => {
    for (const log of opened) await log.close().catch(() => undefined)
  }
  onTestFinished(async () => {
    faults.setDisk('ok')
    faults.failOpens()
    await close()
    restore()
    rmSync(root, { recursive: true })
  })
  const owning = deferred<Wal<Out, In>>()
  if (role === 'openWal()') {
    opened.push(await openWal(directory, options))
    owning.resolve(opened[0] as Wal<Out, In>)
  } else {
    const shareOptions = { ...(options as ShareOptions<Out, In>), encoding: options.encoding, timeoutMs: 100_000 }
    opened.push(await shareWal(directory, { ...shareOptions, onOwner: owned => owning.resolve(owned) }))
    if (role === 'a non-owner') opened.unshift(await shareWal(directory, shareOptions))
  }
  return { ...faults, wal: opened[0] as SharedWal<Out, In>, owned: await owning.promise, first: opened.at(-1)!, close }
}
