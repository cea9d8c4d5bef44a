import { WalError } from '../core/errors.js'
import type { Wal } from '../core/types.js'
import { show, wrongType } from '../core/validate.js'
import { settlesWithin, systemClock } from '../util/clock.js'
import { isPlainObject } from '../util/plain-object.js'
import { deferred } from '../util/waiters.js'
import { type CallMessage, encodeError, encodeResult, encodeThrown, REPEAT_ADVICE, type SizeLimit } from './messages.js'
import type { ServeOption } from './types.js'

type Functions = Record<string, (...args: unknown[]) => unknown>

interface RunningCall {
  readonly replied: Promise<string>
  /** Replies that the outcome is unknown. The function itself cannot be stopped. */
  abandon(when: string): void
}

/**
 * Runs the functions of `serve` for as long as this process owns the log. Every call gets exactly one reply, even if its
 * function never returns. A transport can therefore treat a call without a reply as one that it has not passed on.
 */
export class CallRunner {
  readonly #functions: Functions
  readonly #running = new Set<RunningCall>()

  /** Calls `serve`. Rejects with its error, or with a TypeError if it returns anything but an object of functions. */
  static async create(serve: ServeOption<unknown, never, unknown>['serve'], owned: Wal<unknown, never>) {
    const functions = serve === undefined ? {} : await serve(owned)
    if (!isPlainObject(functions))
      throw wrongType(`Option 'serve' must return a plain object of functions, got ${show(functions)}`)

    for (const [name, value] of Object.entries(functions)) {
      if (typeof value !== 'function')
        throw wrongType(`Option 'serve' must return only functions, but '${name}' is ${show(value)}`)
    }
    return new CallRunner(functions as Functions)
  }

  private constructor(functions: Functions) {
    this.#functions = functions
  }

  /** Starts the function synchronously, and resolves with the reply. Throws only if `text` is not from encodeCall(). */
  run(text: string, limit: SizeLimit): Promise<string> {
    const { name, args, timeoutMs } = JSON.parse(text) as CallMessage
    const isCall = typeof name === 'string' && Array.isArray(args) && typeof timeoutMs === 'number'
    if (!isCall) throw new TypeError('The message is not a call')

    // Inherited names, such as `constructor` and `toString`, are not functions of `serve`.
    if (!Object.hasOwn(this.#functions, name)) return Promise.resolve(encodeError(unknownFunction(name)))

    const { promise: replied, resolve } = deferred<string>()
    const reply = (outcome: string) => {
      cancelTimer()
      this.#running.delete(call)
      resolve(outcome)
    }
    const call: RunningCall = { replied, abandon: when => reply(encodeError(stillRunning(name, when))) }
    const cancelTimer = systemClock.setTimer(
      () => call.abandon(`after ${timeoutMs} ms (option 'timeoutMs')`),
      timeoutMs,
    )
    this.#running.add(call)

    void this.#invoke(name, args, limit).then(reply)
    return replied
  }

  /** Waits up to `timeoutMs` for the calls that are running now. */
  async waitForRunning(timeoutMs: number): Promise<void> {
    const replies = Array.from(this.#running, call => call.replied)
    if (replies.length > 0) await settlesWithin(systemClock, Promise.all(replies), timeoutMs)
  }

  /** Waits up to `timeoutMs` for the running calls, and abandons the rest. The transport must pass on no new ones. */
  async stop(timeoutMs: number): Promise<void> {
    await this.waitForRunning(timeoutMs)
    for (const call of this.#running) call.abandon('when its process gave up the log')
  }

  async #invoke(name: string, args: unknown[], limit: SizeLimit): Promise<string> {
    try {
      return encodeResult(name, await this.#functions[name]!(...args), limit)
    } catch (error) {
      return encodeThrown(name, error, limit)
    }
  }
}

function unknownFunction(name: string): WalError {
  const message = `The log's owner has no function '${name}' in its 'serve' option. Nothing was run. Any process can be the owner, so deploy a new function everywhere before using it.`
  return new WalError('WAL_UNSUPPORTED', message)
}

function stillRunning(name: string, when: string): WalError {
  const message = `Function '${name}' was still running ${when}. It may or may not take effect. ${REPEAT_ADVICE}`
  return new WalError('WAL_OUTCOME_UNKNOWN', message)
}
