// Every write stream, for the tests of rules that they all follow.
import type { Writable } from 'node:stream'
import { onTestFinished } from 'vitest'
import { json, type Wal } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'
import { IS_WINDOWS } from '../helpers/platform.js'
import { sharedFixture } from '../helpers/shared/fixture.js'

export interface StreamFixture {
  /** The json() log that the streams write to. For a shared log, this is the owner's. */
  wal: Wal<unknown>
  create(input?: 'data' | 'lines', signal?: AbortSignal, options?: object): Writable
}

type Role = 'a log' | 'the owner of a shared log' | 'a client of a shared log'
type Method = 'writable' | 'atomicWritable' | 'transform'

async function openAs(role: Role) {
  if (role === 'a log') {
    const wal = await openLog(undefined, { encoding: json<unknown>() })
    onTestFinished(() => wal.close())
    return { wal, handle: wal }
  }

  const { share } = sharedFixture()
  let onOwner!: (wal: unknown) => void
  const owned = new Promise(resolve => (onOwner = resolve))
  const owner = await share({ onOwner })
  return { wal: (await owned) as Wal<unknown>, handle: role === 'the owner of a shared log' ? owner : await share() }
}

function writeStream(role: Role, method: Method) {
  async function open(): Promise<StreamFixture> {
    const { wal, handle } = await openAs(role)
    let uploads = 0
    function create(input: 'data' | 'lines' = 'data', signal?: AbortSignal, more?: object): Writable {
      const options = { input, signal, ...more }
      if (method === 'atomicWritable')
        return handle.atomicWritable({ ...options, idempotencyKey: `upload-${++uploads}` })
      return method === 'writable' ? handle.writable(options) : wal.transform(options).resume()
    }
    return { wal, create }
  }
  return { method, role, isAtomic: method === 'atomicWritable', open }
}

const sharedRoles: Role[] = IS_WINDOWS ? [] : ['the owner of a shared log', 'a client of a shared log']

export const WRITE_STREAMS = [
  writeStream('a log', 'writable'),
  writeStream('a log', 'atomicWritable'),
  writeStream('a log', 'transform'),
  ...sharedRoles.flatMap(role => [writeStream(role, 'writable'), writeStream(role, 'atomicWritable')]),
]

export async function storedData(wal: Wal<unknown>): Promise<unknown[]> {
  return (await wal.replay().toArray()).map(({ data }) => data)
}
