import { type ChildProcess, spawn } from 'node:child_process'
import {
  closeSync,
  existsSync,
  mkdirSync,
  openSync,
  readFileSync,
  rmSync,
  statfsSync,
  symlinkSync,
  writeSync,
} from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import type { WalOptions } from '../../../src/common/types/opening.js'
import { openBytes } from '../open-log.js'
import { execFileSync } from '../sync-process.js'
import { tempDirectory } from '../temp-directory.js'

const writer = fileURLToPath(new URL('writer.mjs', import.meta.url))

/** One line of output from writer.mjs. */
export interface Message {
  opened?: number
  dsync?: boolean
  acknowledged?: number
  paused?: Failure
  resumed?: boolean
  resume?: Failure
  closed?: boolean
  segments?: number
  failed?: Failure
}
export interface Failure {
  code: string
  cause?: string | number
  message: string
}

export interface WriterSettings {
  options?: WalOptions
  concurrency?: number
  entries?: number
  bytes?: number
  /** Uses up all file descriptors after opening the log. */
  hoard?: boolean
  /** False makes the log write and fsync even where it would use O_DSYNC. */
  dsync?: boolean
}

/** A writer process and its output so far. */
export class Writer {
  readonly messages: Message[] = []
  readonly #child: ChildProcess
  readonly #exited: Promise<void>
  #rest = ''

  /** `wrapper` is a command prefix, such as prlimit or strace with its options. */
  constructor(directory: string, settings: WriterSettings, wrapper: readonly string[] = []) {
    const [command, ...args] = [...wrapper, process.execPath, writer, directory, JSON.stringify(settings)]
    const env = { ...process.env, UV_THREADPOOL_SIZE: '1' }
    this.#child = spawn(command!, args, { stdio: ['ignore', 'pipe', 'inherit'], env })
    this.#child.stdout!.setEncoding('utf8').on('data', (text: string) => this.#read(text))
    this.#exited = new Promise(resolve => this.#child.on('close', () => resolve()))
  }

  get acknowledged(): number {
    return this.messages.reduce((highest, message) => Math.max(highest, message.acknowledged ?? 0), 0)
  }

  find<K extends keyof Message>(key: K): Message[K] | undefined {
    return this.messages.find(message => message[key] !== undefined)?.[key]
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal)
  }

  async until(holds: () => boolean): Promise<void> {
    while (!holds() && this.#child.exitCode === null && this.#child.signalCode === null) await pause(5)
    if (!holds()) throw new Error(`the writer ended too early: ${JSON.stringify(this.messages.slice(-3))}`)
  }

  /** Resolves once the process has exited and all its output has been read. */
  ended(): Promise<void> {
    return this.#exited
  }

  async kill(): Promise<void> {
    this.#child.kill('SIGKILL')
    await this.#exited
  }

  #read(text: string): void {
    const lines = (this.#rest + text).split('\n')
    this.#rest = lines.pop()!
    for (const line of lines) this.messages.push(JSON.parse(line) as Message)
  }
}

export function pause(ms: number): Promise<void> {
  return new Promise(resolve => {
    setTimeout(resolve, ms)
  })
}

/** Checks that the log holds consecutive, correct entries up to at least `acknowledged`. Returns its last index. */
export async function check(directory: string, acknowledged: number, bytes = 200): Promise<number> {
  const wal = await openBytes(directory)
  try {
    if (wal.lastIndex < acknowledged)
      throw new Error(`lost: the log ends at ${wal.lastIndex}, ${acknowledged} was acknowledged`)
    let next = 1
    for await (const entry of wal.replay()) {
      if (entry.index !== next) throw new Error(`expected entry ${next}, got ${entry.index}`)
      const expected = `${entry.index}:${'x'.repeat((entry.index * 7919) % bytes)}`
      if (entry.data.toString() !== expected) throw new Error(`entry ${entry.index} has the wrong payload`)
      next++
    }
    if (next !== wal.lastIndex + 1) throw new Error(`replay ended at ${next - 1}, the log ends at ${wal.lastIndex}`)
    return wal.lastIndex
  } finally {
    await wal.close()
  }
}

/** A temporary file system. */
export class Mount {
  readonly path: string
  readonly #scratch: string
  readonly #mountArgs: readonly string[]

  private constructor(scratch: string, mountArgs: readonly string[]) {
    this.#scratch = scratch
    this.path = join(scratch, 'mnt')
    this.#mountArgs = mountArgs
    mkdirSync(this.path)
    this.mount()
  }

  /** An image on a loop device. */
  static image(kind: 'ext4' | 'xfs' | 'btrfs'): Mount {
    const scratch = tempDirectory('disk')
    const image = join(scratch, 'image')
    // mkfs.xfs rejects much smaller images.
    run('truncate', '-s', '320M', image)
    run(`mkfs.${kind}`, '-q', kind === 'ext4' ? '-F' : '-f', image)
    return new Mount(scratch, ['-o', 'loop', image])
  }

  /** A tmpfs with a size limit. */
  static memory(size: string): Mount {
    const scratch = tempDirectory('disk')
    return new Mount(scratch, ['-t', 'tmpfs', '-o', `size=${size}`, 'tmpfs'])
  }

  /** ext4 on a thin volume: a sparse image in `pool`. Once that is full, writes succeed and their fsync fails. */
  static thin(pool: Mount): Mount {
    const image = join(pool.path, 'image')
    run('truncate', '-s', '32M', image)
    run('mkfs.ext4', '-q', '-b', '4096', '-E', 'lazy_itable_init=0,lazy_journal_init=0', image)
    // The journal and the metadata keep their blocks, so that only the writeback of data fails.
    run('fallocate', '-l', '32M', image)
    const scratch = tempDirectory('disk')
    symlinkSync(image, join(scratch, 'image'))
    const volume = new Mount(scratch, ['-o', 'loop', image])
    volume.trim()
    return volume
  }

  /** Gives the unused blocks of a thin volume back to its pool. */
  trim(): void {
    run('sync', '-f', this.path)
    run('fstrim', this.path)
  }

  /** Mounts a copy of the image, which lacks whatever exists only in the page cache. */
  copy(): Mount {
    const scratch = tempDirectory('disk')
    run('cp', join(this.#scratch, 'image'), scratch)
    return new Mount(scratch, ['-o', 'loop', join(scratch, 'image')])
  }

  /** Returns a function that gives the space back. */
  fill(freeBytes = 0): () => void {
    const filler = join(this.path, 'filler')
    const { bavail, bsize } = statfsSync(this.path)
    run('fallocate', '-l', `${bavail * bsize - freeBytes}`, filler)
    return () => rmSync(filler)
  }

  mount(): void {
    run('mount', ...this.#mountArgs, this.path)
  }

  /**
   * Waits until the loop device is detached. Another mount namespace can keep the file system alive, and mounting it
   * again would then reuse the instance that was shut down.
   */
  async unmount(): Promise<void> {
    run('umount', this.path)
    const image = join(this.#scratch, 'image')
    while (existsSync(image) && execFileSync('losetup', ['-j', image]).length > 0) await pause(20)
  }

  /** Changes every copy of `text` on the device, behind the back of the file system. */
  async corrupt(text: string): Promise<void> {
    await this.unmount()
    const image = join(this.#scratch, 'image')
    const bytes = readFileSync(image)
    const fd = openSync(image, 'r+')
    for (let at = bytes.indexOf(text); at >= 0; at = bytes.indexOf(text, at + 1)) writeSync(fd, '?', at)
    closeSync(fd)
    this.mount()
  }

  /** Simulates power loss: discards unflushed data and fails all further I/O. */
  losePower(): void {
    run('xfs_io', '-x', '-c', 'shutdown', this.path)
  }

  async remove(): Promise<void> {
    try {
      await this.unmount()
    } finally {
      rmSync(this.#scratch, { recursive: true, force: true })
    }
  }
}

function run(command: string, ...args: string[]): void {
  execFileSync(command, args, { stdio: ['ignore', 'ignore', 'pipe'] })
}
