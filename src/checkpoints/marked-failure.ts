/*
 * The mark of a follower's view is empty, or says why the view has stopped. The content is not synced, because the hold
 * does not depend on it.
 */
import type { StoredFailure } from '../common/backend/checkpoint-store.js'
import type { FileSystem } from '../common/backend/file-system.js'
import { readFullySync, withClosingSync, writeFully } from '../file-system/transfer.js'
import { withClosing } from '../util/promises.js'
import { tryGet } from '../util/try-get.js'
import { viewMarks } from './marks.js'
import { viewError } from './status.js'

const MAX_BYTES = 1024

export async function markFailure(
  fs: FileSystem,
  directory: string,
  hold: string,
  failure: StoredFailure | undefined,
): Promise<void> {
  const text = failure && encode(failure)
  for (const mark of viewMarks(await fs.list(directory), hold)) {
    const file = await fs.open(`${directory}/${mark}`, 'write')
    await withClosing(file, async () => {
      await file.truncate(0)
      if (text !== undefined) await writeFully(file, Buffer.from(text), 0)
    })
  }
}

function encode({ error: { name, code }, index, since }: StoredFailure): string {
  return JSON.stringify({ name, code, index, since })
}

/** `files` is the content of the directory. A mark that is unreadable, torn or replaced meanwhile has no failure. */
export function readMarkedFailure(
  fs: FileSystem,
  directory: string,
  files: readonly string[],
  hold: string,
): StoredFailure | undefined {
  return viewMarks(files, hold).flatMap(mark => tryGet(() => readFailure(fs, `${directory}/${mark}`)) ?? [])[0]
}

function readFailure(fs: FileSystem, path: string): StoredFailure | undefined {
  const bytes = Buffer.allocUnsafe(MAX_BYTES)
  const length = withClosingSync(fs.openSync(path), file => readFullySync(file, bytes, bytes.length, 0))
  if (length === 0) return undefined
  const { name, code, index, since } = JSON.parse(bytes.toString('utf8', 0, length))
  if (typeof name !== 'string' || typeof since !== 'number') return undefined
  const error = viewError(name, typeof code === 'string' ? code : undefined)
  return { error, index: Number.isSafeInteger(index) ? index : undefined, since }
}
