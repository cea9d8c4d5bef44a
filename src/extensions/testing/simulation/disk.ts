import type { Identity } from '../../../common/backend/file-system.js'
import { errnoError } from './errors.js'
import { FileNode } from './file-node.js'
import { toSimulatedPath } from './path.js'
import { pickSurvival } from './survival.js'

/** The entries of a directory as processes see them, and as they are on disk. */
interface DirectoryNode {
  readonly kind: 'directory'
  readonly id: number
  readonly visible: Map<string, number>
  readonly durable: Map<string, number>
}

/** A symbolic link, pipe or socket. */
interface OtherNode {
  readonly kind: 'other'
  readonly id: number
}

type Node = FileNode | DirectoryNode | OtherNode

/** An atomic, journaled change of directory entries. A rename changes two. */
interface NameChange {
  readonly sequence: number
  readonly entries: readonly Entry[]
}

interface Entry {
  readonly directory: number
  readonly name: string
  readonly node: number | undefined
}

interface ResolvedPath {
  directory: DirectoryNode
  name: string
  node: Node | undefined
}

const ROOT = 1

/** The state of the simulated disk and page cache. `SimulatedFileSystem` adds asynchrony and faults. */
export class Disk {
  #nodes = new Map<number, Node>([[ROOT, directoryNode(ROOT)]])
  #nameChanges: NameChange[] = []
  #failedChanges = new Set<number>()
  #nextId = ROOT + 1
  #sequence = 1

  clone(): Disk {
    const copy = new Disk()
    copy.#nodes = new Map()
    for (const [id, node] of this.#nodes) copy.#nodes.set(id, cloneNode(node))
    copy.#nameChanges = this.#nameChanges.slice()
    copy.#failedChanges = new Set(this.#failedChanges)
    copy.#nextId = this.#nextId
    copy.#sequence = this.#sequence
    return copy
  }

  /** Changes are numbered as they take effect. An fsync takes a number when it starts and covers all lower ones. */
  nextSequence(): number {
    return this.#sequence++
  }

  find(path: string): Node | undefined {
    return splitPath(path).length === 0 ? this.#directory(ROOT) : this.#resolve(path, 'stat').node
  }

  /** Returns undefined if the file did not survive a crash. */
  file(id: number): FileNode | undefined {
    const node = this.#nodes.get(id)
    return node?.kind === 'file' ? node : undefined
  }

  /** Also works for a file that is unlinked but still open. */
  identityOf(id: number): Identity {
    const node = this.#nodes.get(id)
    const size = node?.kind === 'file' ? node.size : 0
    const links = BigInt(this.#linkCount(id))
    return {
      kind: node?.kind ?? 'file',
      device: 1n,
      inode: BigInt(id),
      links,
      size,
      modifiedNs: BigInt(this.#sequence),
    }
  }

  #linkCount(id: number): number {
    let links = 0
    for (const node of this.#nodes.values())
      if (node.kind === 'directory') for (const child of node.visible.values()) if (child === id) links++
    return links
  }

  list(path: string): string[] {
    return [...this.#directoryAt(path, 'scandir').visible.keys()]
  }

  directoryId(path: string, syscall: string): number {
    return this.#directoryAt(path, syscall).id
  }

  usedBytes(): number {
    let used = 0
    const linked = this.#visibleFrom(ROOT)
    for (const node of this.#nodes.values()) {
      if (node.kind === 'file' && (linked.has(node.id) || node.handles > 0)) used += node.allocatedBytes
    }
    return used
  }

  openFiles(): number {
    let open = 0
    for (const node of this.#nodes.values()) if (node.kind === 'file') open += node.handles
    return open
  }

  createFile(path: string): FileNode {
    const resolved = this.#resolveUnused(path, 'open')
    const file = new FileNode(this.#nextId++)
    this.#nodes.set(file.id, file)
    this.#changeNames([entry(resolved, file.id)])
    return file
  }

  createDirectory(path: string): void {
    const resolved = this.#resolveUnused(path, 'mkdir')
    const directory = directoryNode(this.#nextId++)
    this.#nodes.set(directory.id, directory)
    this.#changeNames([entry(resolved, directory.id)])
  }

  removeDirectory(path: string): void {
    const resolved = this.#resolve(path, 'rmdir')
    const { node } = resolved
    if (node?.kind !== 'directory') throw errnoError(node ? 'ENOTDIR' : 'ENOENT', 'rmdir', path)
    if (node.visible.size > 0) throw errnoError('ENOTEMPTY', 'rmdir', path)
    this.#changeNames([entry(resolved, undefined)])
  }

  createOther(path: string): void {
    const resolved = this.#resolveUnused(path, 'symlink')
    this.#nodes.set(this.#nextId, { kind: 'other', id: this.#nextId })
    this.#setDurably(resolved, this.#nextId++)
  }

  rename(from: string, to: string): void {
    const source = this.#resolve(from, 'rename')
    const target = this.#resolve(to, 'rename')
    if (!source.node) throw errnoError('ENOENT', 'rename', from)
    if (this.#contains(source.node, target.directory)) throw errnoError('EINVAL', 'rename', from)
    if (target.node && this.#contains(target.node, source.directory)) throw errnoError('ENOTEMPTY', 'rename', to)
    if (target.node === source.node) return
    const conflict = target.node && renameConflict(source.node, target.node)
    if (conflict) throw errnoError(conflict, 'rename', to)
    this.#changeNames([entry(source, undefined), entry(target, source.node.id)])
  }

  unlink(path: string): void {
    const resolved = this.#resolve(path, 'unlink')
    if (!resolved.node) throw errnoError('ENOENT', 'unlink', path)
    if (resolved.node.kind === 'directory') throw errnoError('EISDIR', 'unlink', path)
    this.#changeNames([entry(resolved, undefined)])
  }

  link(existing: string, path: string): void {
    const { node } = this.#resolve(existing, 'link')
    if (!node) throw errnoError('ENOENT', 'link', existing)
    const target = this.#resolveUnused(path, 'link')
    if (node.kind === 'directory') throw errnoError('EPERM', 'link', existing)
    this.#changeNames([entry(target, node.id)])
  }

  /** Persists the directory's changes with a sequence below `before`, and the earlier changes they depend on. */
  syncDirectory(id: number, before: number): void {
    const due = (change: NameChange) =>
      change.sequence < before && !this.#failedChanges.has(change.sequence) && affects(change, id)
    const needed = new Set(this.#nameChanges.filter(due))
    this.#addPredecessors(needed)
    for (const change of this.#nameChanges) if (needed.has(change)) this.#makeDurable(change)
    this.#nameChanges = this.#nameChanges.filter(change => !needed.has(change))
    this.#removeUnreachable()
  }

  syncAll(): void {
    for (const node of this.#nodes.values()) {
      if (node.kind === 'file') node.sync(this.#sequence)
      else if (node.kind === 'directory') this.syncDirectory(node.id, this.#sequence)
    }
  }

  /** Simulates a failed directory fsync. Later fsyncs skip the pending changes, which may or may not be on disk. */
  failDirectorySync(id: number): void {
    for (const change of this.#nameChanges) if (affects(change, id)) this.#failedChanges.add(change.sequence)
  }

  powerLoss(seed: number): void {
    const keeps = pickSurvival(seed, this.#unsynced())
    const lost = new Set<string>()
    for (const change of this.#nameChanges) {
      const keys = change.entries.map(keyOf)
      // A change that depends on a lost change is lost too.
      if (keys.some(key => lost.has(key)) || !keeps(change.sequence)) for (const key of keys) lost.add(key)
      else this.#makeDurable(change)
    }
    this.#nameChanges = []
    this.#failedChanges.clear()
    for (const node of this.#nodes.values()) if (node.kind === 'directory') restore(node)
    this.#removeUnreachable()
    for (const node of this.#nodes.values()) if (node.kind === 'file') node.powerLoss(keeps)
  }

  /** Durably creates or replaces a file. */
  place(path: string, bytes: Uint8Array): void {
    const resolved = this.#resolve(path, 'open')
    const file = resolved.node?.kind === 'file' ? resolved.node : new FileNode(this.#nextId++)
    this.#nodes.set(file.id, file)
    file.replace(bytes)
    this.#setDurably(resolved, file.id)
  }

  remove(path: string): void {
    this.#setDurably(this.#resolve(path, 'unlink'), undefined)
  }

  #unsynced(): number[] {
    const sequences = new Set(this.#nameChanges.map(change => change.sequence))
    for (const node of this.#nodes.values()) {
      if (node.kind === 'file') for (const sequence of node.unsynced) sequences.add(sequence)
    }
    return [...sequences].sort((a, b) => a - b)
  }

  #addPredecessors(needed: Set<NameChange>): void {
    const keys = new Set<string>()
    for (const change of this.#nameChanges.toReversed()) {
      const own = change.entries.map(keyOf)
      if (own.some(key => keys.has(key))) needed.add(change)
      if (needed.has(change)) for (const key of own) keys.add(key)
    }
  }

  #makeDurable(change: NameChange): void {
    for (const { directory, name, node } of change.entries) setName(this.#directory(directory)?.durable, name, node)
  }

  #changeNames(entries: Entry[]): void {
    for (const { directory, name, node } of entries) setName(this.#directory(directory)?.visible, name, node)
    this.#nameChanges.push({ sequence: this.nextSequence(), entries })
  }

  #setDurably({ directory, name }: ResolvedPath, node: number | undefined): void {
    setName(directory.visible, name, node)
    setName(directory.durable, name, node)
    const key = keyOf({ directory: directory.id, name })
    this.#nameChanges = this.#nameChanges.filter(change => !change.entries.some(other => keyOf(other) === key))
  }

  #directory(id: number): DirectoryNode | undefined {
    const node = this.#nodes.get(id)
    return node?.kind === 'directory' ? node : undefined
  }

  #directoryAt(path: string, syscall: string): DirectoryNode {
    const node = this.find(path)
    if (!node) throw errnoError('ENOENT', syscall, path)
    if (node.kind !== 'directory') throw errnoError('ENOTDIR', syscall, path)
    return node
  }

  #resolve(path: string, syscall: string): ResolvedPath {
    const names = splitPath(path)
    const name = names.pop()
    if (name === undefined) throw errnoError('EINVAL', syscall, path)
    if (Buffer.byteLength(name) > 255) throw errnoError('ENAMETOOLONG', syscall, path)
    let directory = this.#directory(ROOT) as DirectoryNode
    for (const step of names) {
      const node = this.#nodes.get(directory.visible.get(step) ?? 0)
      if (!node) throw errnoError('ENOENT', syscall, path)
      if (node.kind !== 'directory') throw errnoError('ENOTDIR', syscall, path)
      directory = node
    }
    return { directory, name, node: this.#nodes.get(directory.visible.get(name) ?? 0) }
  }

  /** Whether `node` is `directory` or one of its ancestors. */
  #contains(node: Node, directory: DirectoryNode): boolean {
    if (node.kind !== 'directory') return false
    return this.#visibleFrom(node.id).has(directory.id)
  }

  /** The node and everything below it. */
  #visibleFrom(id: number): Set<number> {
    const reached = new Set([id])
    for (const parent of reached)
      for (const child of this.#directory(parent)?.visible.values() ?? []) reached.add(child)
    return reached
  }

  #resolveUnused(path: string, syscall: string): ResolvedPath {
    const resolved = this.#resolve(path, syscall)
    if (resolved.node) throw errnoError('EEXIST', syscall, path)
    return resolved
  }

  #removeUnreachable(): void {
    const pending = this.#nameChanges.flatMap(change => change.entries.map(({ node }) => node))
    const roots = new Set([ROOT, ...pending])
    for (const id of roots) {
      const directory = this.#directory(id ?? 0)
      for (const names of directory ? [directory.visible, directory.durable] : []) {
        for (const child of names.values()) roots.add(child)
      }
    }
    for (const [id, node] of this.#nodes) {
      if (!roots.has(id) && !(node.kind === 'file' && node.handles > 0)) this.#nodes.delete(id)
    }
  }
}

function directoryNode(id: number): DirectoryNode {
  return { kind: 'directory', id, visible: new Map(), durable: new Map() }
}

function cloneNode(node: Node): Node {
  if (node.kind === 'file') return node.clone()
  if (node.kind === 'other') return node
  return { kind: 'directory', id: node.id, visible: new Map(node.visible), durable: new Map(node.durable) }
}

function setName(names: Map<string, number> | undefined, name: string, node: number | undefined): void {
  if (node === undefined) names?.delete(name)
  else names?.set(name, node)
}

function restore(directory: DirectoryNode): void {
  directory.visible.clear()
  for (const [name, node] of directory.durable) directory.visible.set(name, node)
}

function entry({ directory, name }: ResolvedPath, node: number | undefined): Entry {
  return { directory: directory.id, name, node }
}

function keyOf({ directory, name }: { directory: number; name: string }): string {
  return `${directory}/${name}`
}

function affects(change: NameChange, directory: number): boolean {
  return change.entries.some(entry => entry.directory === directory)
}

function renameConflict(source: Node, target: Node): 'EISDIR' | 'ENOTDIR' | 'ENOTEMPTY' | undefined {
  if (target.kind !== 'directory') return source.kind === 'directory' ? 'ENOTDIR' : undefined
  if (source.kind !== 'directory') return 'EISDIR'
  return target.visible.size > 0 ? 'ENOTEMPTY' : undefined
}

function splitPath(path: string): string[] {
  return toSimulatedPath(path)
    .split('/')
    .filter(name => name !== '' && name !== '.')
}
