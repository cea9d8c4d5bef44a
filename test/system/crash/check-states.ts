import { WalError } from '../../../src/common/errors.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { Wal } from '../../../src/common/types/log.js'
import { aggregates } from '../../../src/event-sourcing/aggregates/aggregates.js'
import type { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { FileWriter } from '../../../src/file-backend/writing/file-writer.js'
import { STATES_NAME } from '../../../src/segments/model/name.js'
import { KEYS } from '../../helpers/model/read-state.js'
import { Violation } from '../../helpers/model/violation.js'

/** The state names every entry that it was built from, in a form that can be found in a file. */
const history = {
  initial: () => '',
  evolve: (state: string, data: string, { key, version }: { key: string; version: number }) =>
    `${state}<${KEYS.indexOf(key)}.${version}>${data.length}${encodeURIComponent(data.slice(0, 12).toWellFormed())}`,
}

/** Checks that no file holds a state from before an applied deletion, and that `snapshots` changes no result. */
export async function checkStates(wal: Wal<string>, fs: SimulatedFileSystem): Promise<void> {
  await checkErased(wal, fs)

  for (const key of KEYS) {
    const expected = await load(aggregates(wal, history), key)
    const found = await load(aggregates(wal, { ...history, snapshots: 'history' }), key)
    if (found !== expected)
      throw new Violation(`key '${key}' loads as ${found} with snapshots, and ${expected} without`)
  }
}

function load(states: { load(key: string): Promise<unknown> }, key: string): Promise<string> {
  return states.load(key).then(JSON.stringify, error => {
    if (error instanceof WalError && error.code === 'WAL_TRUNCATED') return error.code
    throw error
  })
}

async function checkErased(wal: Wal<string>, fs: SimulatedFileSystem): Promise<void> {
  if (!fs.listSync(wal.directory).includes(STATES_NAME)) return
  const directory = `${wal.directory}/${STATES_NAME}`
  const stored = fs.listSync(directory).map(name => fs.contents(`${directory}/${name}`).toString('latin1'))
  const { compactedIndex } = (internalsOf(wal)!.log as unknown as { writer: FileWriter<never> }).writer.store

  for await (const { index, key, firstVersion = 0 } of wal.replay()) {
    for (let version = 1; version < firstVersion && index <= compactedIndex; version++) {
      if (stored.some(content => content.includes(`<${KEYS.indexOf(key!)}.${version}>`)))
        throw new Violation(`a stored state includes version ${version} of key '${key}', which compact() has erased`)
    }
  }
}
