// A new ext4 file system with a journal, on a loop device whose requests the kernel counts.
import { execFileSync, spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, readFileSync, truncateSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'

const SECTOR_BYTES = 512
const run = (command, ...args) => execFileSync(command, args, { encoding: 'utf8' }).trim()

/** Returns a reason if this machine cannot make such a disk. */
export function cannotMountDisk() {
  const canMount = process.getuid?.() === 0 && existsSync('/dev/loop-control') && !spawnSync('mkfs.ext4', ['-V']).error
  return !canMount && 'a loop device needs Linux, root and mkfs.ext4'
}

/** The disk stays mounted until this process exits. */
export function mountJournaledDisk(parent) {
  const image = join(parent, 'disk.img')
  const directory = join(parent, 'disk')
  writeFileSync(image, '')
  truncateSync(image, 2 ** 30)
  mkdirSync(directory)
  // Otherwise, the kernel would initialize the file system in the background, and those writes would be counted.
  run('mkfs.ext4', '-q', '-b', '4096', '-O', 'has_journal', '-E', 'lazy_itable_init=0,lazy_journal_init=0', image)
  run('mount', '-o', 'loop', image, directory)
  process.once('exit', () => run('umount', '--lazy', directory))
  const device = basename(run('findmnt', '-no', 'SOURCE', directory))

  return {
    directory,
    /** The fields are described in https://docs.kernel.org/block/stat.html. */
    counters() {
      const fields = readFileSync(`/sys/block/${device}/stat`, 'latin1').trim().split(/\s+/).map(Number)
      return { KiB: (fields[6] * SECTOR_BYTES) / 1024, flushes: fields[15] }
    },
  }
}
