import { openWal, text } from '../../../../src/index.js'
import type { Random } from '../random.js'
import type { Run } from '../run.js'
import { clock, SECOND, since } from '../time.js'
import type { Disk } from '../world/disk.js'
import type { Line } from './line.js'

export const DIRECTORY = '/logs'

const parentOf = (path: string) => path.slice(0, path.lastIndexOf('/'))

/** The transport's directory. It finds lines by the bytes of the segments, and notes why they leave the disk. */
export class Directory {
  /** When the disk was first damaged. */
  damagedAt = Infinity
  readonly #disk: Disk
  readonly #lines: readonly Line[]
  readonly #maxBytes: number
  readonly #damaged = new Set<string>()

  constructor(disk: Disk, lines: readonly Line[], maxBytes = 256 << 20) {
    this.#disk = disk
    this.#lines = lines
    this.#maxBytes = maxBytes
    this.watch()
  }

  /** A paused log takes some seconds to notice that there is space again. */
  get wasFullLately(): boolean {
    return since(this.#disk.fullUntil) < 15 * SECOND
  }

  /** Must be called again after a crash. */
  watch(): void {
    this.#disk.fileSystem.onOperation = ({ kind, path }) => {
      if (kind === 'unlink' && this.#segments(parentOf(path)).includes(path)) this.#beforeDeleting(path)
    }
  }

  buffers(): string[] {
    if (!this.#names('/').includes(DIRECTORY.slice(1))) return []
    const others = this.#names(DIRECTORY).filter(name => name.startsWith('buffer-'))
    return [DIRECTORY, ...others.map(name => `${DIRECTORY}/${name}`)]
  }

  scan(): void {
    for (const log of this.#logs()) for (const segment of this.#segments(log)) this.#read(segment)
  }

  damage(what: 'bit' | 'sector' | 'checkpoint', random: Random): void {
    const log = random.pick(...this.#logs())
    if (log === undefined) return
    this.damagedAt = Math.min(this.damagedAt, clock.now)

    if (what === 'checkpoint') {
      if (this.#names(log).includes('consumers'))
        this.#disk.fileSystem.place(`${log}/consumers/http`, Buffer.alloc(8192, 0xff))
      return
    }
    const path = random.pick(...this.#segments(log))
    if (path === undefined) return
    this.#damaged.add(path)
    this.#read(path)
    const place = { path, bytesBeforeEnd: 1 + random.below(random.pick(500, 100_000)) }
    if (what === 'bit') this.#disk.flipBit(place)
    else this.#disk.breakSector(place, Infinity)
  }

  /** Excuses the lines that wait for a repair in a log that cannot be opened. No process may be running. */
  async findUnusable(): Promise<void> {
    if (this.damagedAt === Infinity) return
    for (const log of this.#logs()) {
      const options = { fileSystem: this.#disk.fileSystem, encoding: text(), createIfMissing: false }
      const wal = await openWal(log, options).catch(() => undefined)
      if (wal !== undefined) await wal.close()
      else for (const line of [...this.#linesIn(log), ...this.#linesIn(`${log}/refused`)]) line.hazard = 'pinoDamage'
    }
  }

  /** An adoption applies no limit, so each process can add a buffer's worth to the refused lines. */
  checkSize(run: Run, adopters: number): void {
    for (const log of this.#logs()) {
      const isLimited = log === DIRECTORY || /buffer-\d{1,4}$/.test(log)
      const bytes = this.#bytesIn(log)
      if (bytes > this.#maxBytes * (isLimited ? 1 : 1 + adopters)) run.alarm('work:disk', `${bytes} bytes in ${log}`)
    }
  }

  /** After everything has been delivered. Recovery can add empty segments, and an adoption can end before retention runs. */
  checkEmptied(run: Run): void {
    const hasLines = (segment: string) => this.#read(segment).length > 0
    const logs = this.#logs().filter(log => log === DIRECTORY || log.endsWith('/refused'))
    const kept = logs.find(log => this.#segments(log).filter(hasLines).length > 2)
    if (kept !== undefined && this.damagedAt === Infinity) run.alarm('work:sent-lines-kept', kept)
  }

  /** A full log makes room for a batch of a quarter of its size, and keeps margins. A third is what surely remains. */
  #beforeDeleting(segment: string): void {
    const log = parentOf(segment)
    const lines = this.#read(segment).filter(line => line.acceptances === 0)
    if (lines.length === 0 || (!this.wasFullLately && this.#bytesIn(log) < this.#maxBytes / 3)) return

    const later = this.#segments(log).filter(other => other > segment)
    const moved = new Set([...later.flatMap(other => this.#read(other)), ...this.#linesIn(`${log}/refused`)])
    for (const line of lines) if (!moved.has(line)) line.hazard = 'pinoFullBuffer'
  }

  #read(segment: string): Line[] {
    const bytes = this.#disk.fileSystem.contents(segment)
    const lines: Line[] = []
    for (let at = bytes.indexOf('{"id":'); at >= 0; at = bytes.indexOf('{"id":', at + 1)) {
      const line = this.#lines[Number.parseInt(bytes.toString('latin1', at + 6, at + 16), 10)]
      if (line === undefined) continue
      line.storedAt = Math.min(line.storedAt, clock.now)
      if (this.#damaged.has(segment)) line.hazard = 'pinoDamage'
      lines.push(line)
    }
    return lines
  }

  #linesIn(log: string): Line[] {
    return this.#segments(log).flatMap(segment => this.#read(segment))
  }

  #logs(): string[] {
    return this.buffers().flatMap(path => (this.#names(path).includes('refused') ? [path, `${path}/refused`] : path))
  }

  #segments(log: string): string[] {
    const names = this.#names(log).filter(name => name.endsWith('.wal'))
    return names.map(name => `${log}/${name}`)
  }

  /** Segments and their index files. */
  #bytesIn(log: string): number {
    const names = this.#names(log).filter(name => /^\d{16}/.test(name))
    return names.reduce((sum, name) => sum + this.#disk.fileSystem.contents(`${log}/${name}`).length, 0)
  }

  #names(directory: string): string[] {
    try {
      return this.#disk.fileSystem.listSync(directory)
    } catch {
      return []
    }
  }
}
