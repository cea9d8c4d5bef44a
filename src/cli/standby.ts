import { once } from 'node:events'
import { standbyWal } from '../standby/standby.js'
import type { StandbyReplication } from '../standby/types.js'
import { whileAwaited } from '../util/keep-alive.js'
import { logger } from './open.js'
import { note } from './print.js'
import type { Context } from './run.js'
import { type PeerOptions, secretFrom, tlsFrom } from './secret.js'

interface Options extends PeerOptions {
  once?: boolean
  promote?: boolean
  setAside?: boolean
}

/** `walrus standby`: keeps a copy of a log that is served elsewhere, until interrupted; or makes the copy a log of its own. */
export async function run(
  [address, directory]: [string, string],
  options: Options,
  { signal }: Context,
): Promise<void> {
  const secret = await secretFrom(options)
  const tls = await tlsFrom(options)
  const standby = await standbyWal(address, directory, {
    encoding: 'stored',
    secret,
    signal,
    logger,
    onDiverged: options.setAside === true ? 'set-aside' : 'refuse',
    ...(tls && { tls }),
  })
  try {
    if (options.promote === true) {
      // That the copy was not closed in order is what a promotion is for.
      const wal = await standby.promote({ logger: { ...logger, info() {} } })
      note(`${directory} is a log of its own now, up to entry ${wal.lastIndex}: open it where you write from now on`)
      await wal.close()
      return
    }
    const { replication } = standby
    if (options.once !== true) tell(replication, directory)
    await whileAwaited(options.once === true ? replication.waitForLive({ signal }) : untilEnded(replication, signal))
    note(`${directory} has everything up to entry ${replication.status().durableIndex}`)
  } finally {
    await standby.close()
  }
}

function tell(replication: StandbyReplication, directory: string): void {
  replication.on('live', ({ durableIndex }) =>
    note(`${directory} has all there is, up to entry ${durableIndex}, and follows`),
  )
  // The logger has said that there is no connection, and not why.
  replication.on('disconnect', ({ error }) => note(`walrus: ${error.message}`))
  replication.on('rebased', ({ keptIn }) =>
    note(`${directory} has a new base${keptIn === undefined ? '' : `; the old log is in ${keptIn}`}`),
  )
}

/** Until somebody interrupts it, or it will not try again: rejects with why. */
async function untilEnded(replication: StandbyReplication, signal: AbortSignal): Promise<void> {
  const isStopped = () => replication.status().state === 'stopped'
  if (!signal.aborted && !isStopped()) await Promise.race([once(signal, 'abort'), once(replication, 'stop')])
  if (isStopped()) throw replication.status().error
}
