import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { execFileSync } from '../../helpers/sync-process.js'

export interface Mount {
  path: string
  unmount: () => void
}

const KINDS = [
  { kind: 'ext4', make: ['mkfs.ext4', '-q', '-F'], size: '96M' },
  { kind: 'xfs', make: ['mkfs.xfs', '-q', '-f'], size: '320M' },
  { kind: 'btrfs', make: ['mkfs.btrfs', '-q', '-f'], size: '128M' },
] as const

/** Mounts each file system that this kernel supports, and prints the ones that it does not. */
export function mountAll(root: string): Mount[] {
  const mounts: Mount[] = []
  const attempt = (kind: string, commands: (path: string) => string[][]) => {
    const path = join(root, kind)
    mkdirSync(path)
    try {
      for (const [command, ...args] of commands(path)) execFileSync(command!, args, { stdio: 'ignore' })
      mounts.push({ path, unmount: () => void execFileSync('umount', [path]) })
    } catch (error) {
      console.log(`no ${kind}: ${(error as Error).message.split('\n')[0]}`)
    }
  }
  for (const { kind, make, size } of KINDS) {
    const image = join(root, `${kind}.img`)
    attempt(kind, path => [
      ['truncate', '-s', size, image],
      [...make, image],
      ['mount', '-o', 'loop', image, path],
    ])
  }
  attempt('tmpfs', path => [['mount', '-t', 'tmpfs', '-o', 'size=64m', 'tmpfs', path]])
  return mounts
}

/** A tmpfs small enough for a log to fill. `grow` enlarges it. */
export interface SmallDisk extends Mount {
  grow: () => void
}

export function mountSmallDisk(path: string, bytes: number): SmallDisk {
  mkdirSync(path)
  execFileSync('mount', ['-t', 'tmpfs', '-o', `size=${bytes}`, 'tmpfs', path])
  return {
    path,
    grow: () => void execFileSync('mount', ['-o', 'remount,size=256m', path]),
    unmount: () => void execFileSync('umount', [path]),
  }
}
