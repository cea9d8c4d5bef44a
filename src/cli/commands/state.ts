import { builtIn } from '../../codec/encodings/built-in.js'
import { decodeData } from '../../codec/encodings/encoding.js'
import type { IntactSnapshot } from '../../common/backend/snapshot-medium.js'
import { reasonOf, WalError } from '../../common/errors.js'
import { viewOfHold } from '../../common/hold-kind.js'
import { internalsOf, type WalInternals } from '../../common/internals.js'
import { parsePosition } from '../../common/position.js'
import { fitIn } from '../../event-sourcing/snapshots/store.js'
import { listStores, mediumOf } from '../../extensions/admin/copy-views.js'
import { ignoreMissing } from '../../file-system/errno.js'
import { snapshotsAmong, viewDirectory } from '../../segments/snapshots/snapshot-folder.js'
import { withClosing } from '../../util/promises.js'
import { wholeNumber } from '../support/parse.js'
import { note, printJson } from '../support/print.js'
import { type Context, UsageError } from '../support/run.js'
import { toJsonValue } from '../support/state-json.js'
import type { StoredLog } from '../support/stored-log.js'
import { timeText } from '../support/text.js'

/** A running view can replace its snapshots between the listing and the read. */
const ATTEMPTS = 10

const MISFITS = {
  passed: 'The log has deleted entries after this snapshot, so the view cannot continue from it.',
  diverged: 'This snapshot includes entries that the log does not have.',
  foreign: 'This snapshot belongs to another log, or includes entries that a repair has lost.',
}

export async function run(
  [log, name]: [StoredLog, string],
  options: { index?: string },
  context: Context,
): Promise<void> {
  const wanted = wholeNumber('--index', options.index)
  // `info` lists a view under the name of its hold too.
  const view = viewOfHold(name) ?? name
  const snapshot = await withClosing(await log.follow(), async reader => {
    const internals = internalsOf(reader)!
    await assertHasSnapshots(internals, view)
    const found = await readNewest(internals, view, wanted)

    // The snapshot of a running view can be newer than what the follower has seen.
    await internals.log.follower?.refresh()
    const fit = fitIn(internals, found.metadata)
    if (fit !== 'fits') note(`Warning: ${MISFITS[fit]}`)
    return found
  })

  const { position, revision = null, savedAt, encoding } = snapshot.metadata
  const { index } = parsePosition(position)!
  const state = toJsonValue(decodeState(snapshot, view, index))
  await printJson({ view, index, revision, savedAt: timeText(savedAt), encoding, state }, context)
}

async function assertHasSnapshots(internals: WalInternals, view: string): Promise<void> {
  const views = await listStores(internals)
  if (views.includes(view)) return
  const known = views.length === 0 ? 'The log has no snapshots.' : `These views have one: ${views.join(', ')}.`
  throw new UsageError(
    `view '${view}' has no snapshot in this log. ${known} A view in a database, or with its own directory, keeps its state there.`,
  )
}

/** Falls back to an older snapshot if the newest is damaged, as the view does. */
async function readNewest(internals: WalInternals, view: string, wanted: number | undefined): Promise<IntactSnapshot> {
  const medium = mediumOf(internals)
  const directory = viewDirectory(internals.log.name, view)
  for (let attempt = 1; ; attempt++) {
    const listed = snapshotsAmong(directory, await medium.list(directory))
    const candidates = listed.filter(({ index }) => index === (wanted ?? index))
    if (candidates.length === 0) {
      const indexes = listed.map(({ index }) => index).join(', ') || 'none'
      throw new UsageError(`view '${view}' has no such snapshot. The indexes of its snapshots: ${indexes}.`)
    }

    let wasReplaced = false
    for (const { path } of candidates) {
      const read = await medium.read(path, 'state').catch(ignoreMissing)
      if (read !== undefined && 'metadata' in read) return read
      if (read === undefined || read.isRoutine) wasReplaced = true
      else note(`Warning: ${path} is unusable: ${read.problem}.`)
    }
    if (!wasReplaced) throw new WalError('WAL_CORRUPT', `No snapshot of the view '${view}' can be read.`)
    if (attempt === ATTEMPTS) throw new UsageError(`view '${view}' keeps replacing its snapshots. Try again.`)
  }
}

function decodeState({ metadata, state }: IntactSnapshot, view: string, index: number): unknown {
  const { encoding: name, revision = 'none', savedAt } = metadata
  const subject = `the snapshot of '${view}' (index ${index}, revision ${revision})`
  const encoding = builtIn(name)
  if (encoding === undefined) {
    throw new UsageError(
      `${subject} has the custom encoding '${name}', which this command cannot decode. Load it in a program, with snapshotStore() and that encoding.`,
    )
  }

  try {
    return decodeData(encoding, state, index, { index, term: 0, timestamp: savedAt, checksum: 0 })
  } catch (error) {
    const reason = reasonOf((error as Error).cause ?? error)
    throw new UsageError(
      `${subject} cannot be decoded as '${name}': ${reason}. If a custom encoding uses that name, load it in a program, with snapshotStore() and that encoding.`,
    )
  }
}
