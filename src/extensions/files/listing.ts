/* Lists the selected files of a folder, its subfolders and the targets of its links. */
import { basename, dirname, join, sep } from 'node:path'
import { invalidOption } from '../../core/validate.js'
import { isMissing } from '../../file-system/errno.js'
import { originalNames } from './names.js'
import { type Entry, entriesOf, realPathOf, type Stats, statOf, targetOf } from './system.js'

/** Editors and rsync use such names for temporary copies. */
const IGNORED_NAME = /^\.|~$/
/**
 * `match` can select a file by any of its paths, so a link to a folder is followed under several. But if folders link to
 * each other, the number of paths grows with the factorial of theirs.
 */
const MAX_PATHS_PER_LINK = 8

export interface ListedFile {
  readonly path: string
  /** See names.ts. */
  readonly name: string
  readonly stats: Stats
  /** Whether the file was found through a link to it, or to the file that it was rotated from. */
  readonly isLinked: boolean
}

export interface ListingError {
  readonly name: string
  readonly error: unknown
  /** What to do, if the path is not simply unreadable. */
  readonly remedy?: string
  /** True for the followed folder and for selected files. A subfolder may have nothing to do with them. */
  readonly isSelected: boolean
}

export interface Listing {
  /** By keyOf(), so a file with several names is listed once. */
  readonly files: Map<string, ListedFile>
  /** The key for each path under which a change event can name a file. */
  readonly keys: Map<string, string>
  /** By path. */
  readonly folders: Map<string, Stats>
  /** By path. */
  readonly errors: Map<string, ListingError>
}

/** One of the paths that lead to a link to a folder. */
interface FolderLink {
  readonly path: string
  readonly name: string
  /** The real path of the link's own folder, joined with its name. It is the same for all paths to the link. */
  readonly location: string
  readonly follow: () => Promise<void>
}

/** Unique among the files that exist at one time. Some network file systems report 0 for every inode. */
function keyOf(path: string, { dev, ino }: Stats): string {
  return ino === 0n ? path : `${dev}:${ino}`
}

export function emptyListing(): Listing {
  return { files: new Map(), keys: new Map(), folders: new Map(), errors: new Map() }
}

/** A listing leaves out the log's directory, so selected files in it would be skipped without a word. */
export async function assertLogIsOutside(root: string, logDirectory: string): Promise<void> {
  // A log on a custom file system has no real path.
  const log = await realPathOf(logDirectory).catch(() => undefined)
  if (log === undefined || !join(log, sep).startsWith(join(await realPathOf(root), sep))) return
  throw invalidOption(
    `followFiles() cannot follow ${root}, because the log ${logDirectory} is inside it. Keep the log outside that folder.`,
  )
}

/** Never rejects. Leaves out the log's own directory, to which a link may lead. */
export async function listFolder(root: string, match: RegExp, logDirectory: string): Promise<Listing> {
  const lister = new Lister(match, await realPathOf(logDirectory).catch(() => undefined))
  await lister.walk(root, '', []).catch(error => lister.listing.errors.set(root, { name: '', error, isSelected: true }))
  await lister.followFolderLinks()
  await lister.addRotatedTargets()
  return lister.listing
}

function contentsOf(folder: string): Promise<[Stats, Entry[]]> {
  return Promise.all([statOf(folder), entriesOf(folder)])
}

class Lister {
  readonly listing = emptyListing()
  readonly #match: RegExp
  readonly #logDirectory: string | undefined
  /** For each folder that links point into, the name of the link to each target. */
  readonly #targets = new Map<string, Map<string, string>>()
  /** Those that walk() has found, and that have not been followed yet. */
  readonly #folderLinks: FolderLink[] = []
  /** By real path, so walk() reads a folder once, however many paths lead to it. */
  readonly #contents = new Map<string, Promise<[Stats, Entry[]]>>()

  constructor(match: RegExp, logDirectory: string | undefined) {
    this.#match = match
    this.#logDirectory = logDirectory
  }

  /** `ancestors` has real paths, so that a link to one of them is no endless loop. */
  async walk(folder: string, prefix: string, ancestors: readonly string[]): Promise<void> {
    const realPath = await realPathOf(folder)
    if (realPath === this.#logDirectory || ancestors.includes(realPath)) return
    const descend = (path: string, name: string) =>
      this.#attempt(path, name, false, () => this.walk(path, `${name}/`, [...ancestors, realPath]))

    if (!this.#contents.has(realPath)) this.#contents.set(realPath, contentsOf(folder))

    const visits: Promise<void>[] = []
    for (const entry of await this.#read(folder, this.#contents.get(realPath))) {
      const name = prefix + entry.name
      const isSelected = this.#selects(name)
      if (entry.isFile() && !isSelected) continue
      const path = join(folder, entry.name)
      const visit = async () => {
        const isLinked = entry.isSymbolicLink()
        const target = isLinked && isSelected ? await targetOf(path) : undefined
        const stats = await statOf(path).catch(error => {
          // Between a rotation and the next write, only the rotated files exist.
          if (target !== undefined && isMissing(error)) this.#addTarget(target, name)
          throw error
        })
        if (stats.isDirectory())
          this.#folderLinks.push({
            path,
            name,
            location: join(realPath, entry.name),
            follow: () => descend(path, name),
          })
        if (!stats.isFile() || !isSelected) return
        this.#add({ path, name, stats, isLinked })
        if (target !== undefined) this.#addTarget(target, name)
      }
      visits.push(entry.isDirectory() ? descend(path, name) : this.#attempt(path, name, isSelected, visit))
    }
    await Promise.all(visits)
  }

  /** Paths with fewer links come first, and then the name decides, so that each listing follows the same ones. */
  async followFolderLinks(): Promise<void> {
    const counts = new Map<string, number>()
    while (this.#folderLinks.length > 0) {
      const walks: Promise<void>[] = []
      const links = this.#folderLinks.splice(0).sort((a, b) => (a.name < b.name ? -1 : 1))
      for (const { path, name, location, follow } of links) {
        const count = counts.get(location) ?? 0
        counts.set(location, count + 1)
        if (count < MAX_PATHS_PER_LINK) walks.push(follow())
        else if (count === MAX_PATHS_PER_LINK) {
          const error = new Error(`The link ${location} is followed only under its ${count} shortest paths`)
          const remedy = 'Make sure that match selects the files behind it by their shortest path'
          this.listing.errors.set(path, { name, error, remedy, isSelected: false })
        }
      }
      await Promise.all(walks)
    }
  }

  /** The target of a link is rotated in its own folder. Such a file gets the name of the link, with its own suffix. */
  async addRotatedTargets(): Promise<void> {
    const listTargets = async (folder: string, links: Map<string, string>) => {
      // The folder is read again, because a rotation since walk() may have given the link a new target.
      for (const entry of await this.#read(folder)) {
        const target = originalNames(entry.name).find(name => links.has(name))
        if (target === undefined) continue
        const path = join(folder, entry.name)
        const name = links.get(target)! + entry.name.slice(target.length)
        await this.#attempt(path, name, true, async () => {
          const stats = await statOf(path)
          if (entry.name === target) this.listing.keys.set(path, keyOf(path, stats))
          else if (stats.isFile()) this.#add({ path, name, stats, isLinked: true })
        })
      }
    }
    await Promise.all(
      Array.from(this.#targets, ([folder, links]) =>
        listTargets(folder, links).catch(error => {
          // A missing folder may be a volume that is not mounted, or belong to a container that was just removed.
          this.listing.errors.set(folder, { name: [...links.values()][0]!, error, isSelected: !isMissing(error) })
        }),
      ),
    )
  }

  async #read(folder: string, contents = contentsOf(folder)) {
    const [stats, entries] = await contents
    this.listing.folders.set(folder, stats)
    return entries.filter(({ name }) => !IGNORED_NAME.test(name))
  }

  /** A path may be removed at any time, which is no error. */
  #attempt(path: string, name: string, isSelected: boolean, action: () => Promise<void>): Promise<void> {
    return action().catch(error => {
      if (!isMissing(error)) this.listing.errors.set(path, { name, error, isSelected })
      // Node.js lists invalid bytes as U+FFFD, and no file has the resulting name.
      else if (basename(path).includes('\ufffd'))
        this.listing.errors.set(path, { name, error: new Error('Its name is not UTF-8'), isSelected })
    })
  }

  /** Unlike test(), search() ignores the state that the flags `g` and `y` keep. */
  #selects(name: string): boolean {
    return originalNames(name).some(each => each.search(this.#match) >= 0)
  }

  /** Of several names of a file, the same one must win in each listing. */
  #add(file: ListedFile): void {
    const key = keyOf(file.path, file.stats)
    const other = this.listing.files.get(key)
    const wins = other === undefined || (file.isLinked === other.isLinked ? file.path < other.path : other.isLinked)
    if (wins) this.listing.files.set(key, file)
    this.listing.keys.set(file.path, key)
  }

  #addTarget(target: string, link: string): void {
    const links = this.#targets.get(dirname(target)) ?? new Map<string, string>()
    const other = links.get(basename(target))
    if (other === undefined || link < other) links.set(basename(target), link)
    this.#targets.set(dirname(target), links)
  }
}
