import { connectTo } from './address.js'
import { BackOff } from './back-off.js'
import type { Channel } from './channel.js'
import { openConnection } from './connection.js'
import { KIND } from './frame.js'
import type { ReplicationParts } from './replication.js'
import type { Hello } from './served-log.js'

type ConnectsBy = 'clock' | 'logger' | 'target' | 'tls' | 'secret' | 'heartbeatMs' | 'timeoutMs' | 'retry'

/** It connects as the replication did that it follows. */
export interface FencerParts extends Pick<ReplicationParts, ConnectsBy> {
  hello: Hello
}

/** Tells the old writer that somebody else has taken over, as soon as it can be reached, and for as long as the new writer lives. */
export class Fencer {
  readonly #config: FencerParts
  readonly #backOff: BackOff
  #channel: Channel | undefined
  #cancelTimer: (() => void) | undefined
  #isOver = false

  constructor(parts: FencerParts) {
    this.#config = parts
    this.#backOff = new BackOff(parts.retry)
  }

  /** Resolves after the first attempt, whatever came of it; the others go on by themselves. */
  async start(): Promise<void> {
    const isTold = await this.#once().catch(() => false)
    if (this.#isOver) return
    if (isTold) return this.stop()
    this.#cancelTimer = this.#config.clock.setTimer(() => void this.start(), this.#backOff.next())
  }

  stop(): void {
    this.#isOver = true
    this.#cancelTimer?.()
    this.#channel?.close()
  }

  async #once(): Promise<boolean> {
    const { clock, secret, heartbeatMs, timeoutMs, hello, target, tls, logger } = this.#config
    const { socket, head } = await connectTo(target, { clock, tls, timeoutMs })
    socket.unref()
    let isTold = false
    await new Promise<void>(resolve => {
      const channel = openConnection(socket, head, {
        ...{ clock, secret, heartbeatMs, timeoutMs, hello },
        onStart: () => channel.close(),
        onFrame: kind => {
          isTold ||= kind === KIND.fenced
          channel.close()
        },
        onClose: () => resolve(),
        onReceived: () => {},
      })
      this.#channel = channel
    })
    if (isTold) logger.info({ promoted: hello.promoted }, 'the old writer knows that it was taken over')
    return isTold
  }
}
