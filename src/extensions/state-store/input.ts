import { RUN_HOOKS, runStored, type StoredChunk } from '../../consumers/delivery/run-hooks.js'
import type { ReadableLog } from '../../core/backend.js'
import { settledIndex } from '../../core/capabilities.js'
import { WalError } from '../../core/errors.js'
import { internalsOf } from '../../core/internals.js'
import { isClosing } from '../../core/status.js'
import type { HandlerContext, RunOptions, WalConsumer } from '../../core/types/consumers.js'
import type { ReadableWal } from '../../core/types/log.js'
import { abortable } from '../../util/abort.js'
import { nextTurn } from '../../util/timers.js'
import { explainLoss, movedByOthers, refusedAt, startNotStored } from './input-errors.js'
import type { TransactionQueue } from './queue.js'
import type { Start } from './start.js'
import { type Progress, type Step, Steps } from './steps.js'
import type { Supervisor } from './supervisor.js'
import type { Transaction } from './transaction.js'
import type { ProcessOptions } from './types.js'

/** Larger than a consumer's chunks, because each one costs up to two fsyncs. */
const DEFAULT_CHUNK_BYTES = 1024 * 1024

interface InputConfig<T> {
  readonly wal: ReadableWal<T>
  readonly name: string
  readonly step: Step<T>
  readonly options: ProcessOptions<T>
  readonly start: Start
  readonly queue: TransactionQueue
  readonly supervisor: Supervisor
  /** Called once the run can no longer move its position, so that another one may start there. */
  readonly onRelease: () => void
}

/**
 * One call of process(): a consumer that turns each call of its handler into a transaction. It starts at the position in
 * the changelog. Its checkpoint follows the commits, for retention and monitoring.
 */
export class InputRun<T> {
  /** Settles once the consumer is closed, and the last commit has ended or waits for space. */
  readonly ended: Promise<void>
  readonly #config: InputConfig<T>
  readonly #log: ReadableLog<unknown>
  readonly #consumer: WalConsumer<T>
  readonly #steps: Steps<T>
  #nextIndex: number
  /** Never rejects. */
  #lastCommit: Promise<void> = Promise.resolve()
  #isStopRequested = false
  /** Whether a restart would need `from` to start at the same entry. */
  #isStartUnstored: boolean

  /** Seeks synchronously, so that waitForProcessed() never trusts a checkpoint that is ahead of a restored changelog. */
  constructor(config: InputConfig<T>) {
    const { wal, name, step, start, supervisor } = config
    const { filter, filterMetadata, onDelete, onError, ...runOptions } = config.options
    const { from, signal, chunkMaxBytes = DEFAULT_CHUNK_BYTES, wholeBatches = true, ...consumerOptions } = runOptions
    const internals = internalsOf(wal)!
    this.#config = config
    this.#log = internals.log
    this.#nextIndex = start.index
    this.#steps = new Steps(internals, { name, step, options: { filter, filterMetadata, onDelete, onError } })
    this.#consumer = wal.consumer(name, consumerOptions)

    this.#isStartUnstored = start.position === undefined && from !== undefined
    // The run itself reports a failure of the store or of the input.
    if (this.#isStartUnstored) this.#lastCommit = this.#commitStart().catch(() => undefined)
    this.ended = this.#run({ signal, chunkMaxBytes, wholeBatches })
      // The signal that has ended this run may also have stopped the consumer that would free the space.
      .finally(() => supervisor.waitUnlessFull(this.#lastCommit.then(config.onRelease)))
      .then(() => {
        if (this.#isStartUnstored) throw startNotStored(name, from!, supervisor.failure?.error ?? supervisor.spaceError)
      })
  }

  /** Ends the run after its current transaction. Only `ended` reports an error. */
  async stop(): Promise<void> {
    this.#isStopRequested ||= this.#config.supervisor.failure === undefined
    await Promise.allSettled([this.#consumer.drain(), this.ended])
    await this.#lastCommit
  }

  async #run(options: RunOptions<T>): Promise<void> {
    const { wal, name, start, supervisor } = this.#config
    const unsubscribe = supervisor.onFailure(() => this.stop())
    // A failed transaction has changed nothing, so halving commits everything before the entry that fails.
    const onError: RunOptions<T>['onError'] = (_error, _entries, { canSplit }) =>
      canSplit && supervisor.failure === undefined ? 'split' : 'stop'
    try {
      const resumeAt = start.position === undefined ? start.index : { position: start.position }
      const runOptions = { ...options, onError, [RUN_HOOKS]: { resumeAt } }
      await runStored(this.#consumer, (chunk, context) => this.#handle(chunk, context), runOptions)

      // In a shutdown that closes everything at once, it is no fault that the store has lost its logs.
      const isInputClosed = isClosing(wal)
      if (!this.#isStopRequested && !options.signal?.aborted && !isInputClosed) supervisor.assertWorking()
    } catch (error) {
      // A checkpoint that cannot be stored must not hide why the run has ended.
      await this.#consumer.close().catch(() => undefined)
      const isLoss = error instanceof WalError && error.code === 'WAL_TRUNCATED'
      throw isLoss ? explainLoss(name, this.#log, this.#nextIndex, error) : error
    } finally {
      unsubscribe()
    }
    await this.#consumer.close()
  }

  /** Otherwise a computed `from` would move with each start before the first commit. */
  async #commitStart(): Promise<void> {
    const lastIndex = this.#nextIndex - 1
    // The consumer refuses a start outside the log, and the caller must be able to correct it.
    if (this.#nextIndex < this.#log.firstIndex || lastIndex > this.#log.lastIndex) return

    await this.#untilDurable(lastIndex)
    const position = internalsOf(this.#config.wal)!.history.positionAt(lastIndex)
    await this.#transact(() => position)
  }

  async #handle(chunk: StoredChunk, context: HandlerContext): Promise<void> {
    const commit = this.#lastCommit.then(() => this.#commit(chunk, context))
    this.#lastCommit = commit.catch(() => undefined)
    try {
      await abortable(commit, context.signal)
    } catch (error) {
      const failure = this.#config.supervisor.failure?.error as WalError | undefined
      // Closing the store on a full log is no failure of the run. Closing the consumer voids this call.
      if (this.#isStopRequested && failure?.code === 'WAL_NO_SPACE') this.#consumer.close().catch(() => undefined)
      throw error
    }
  }

  async #commit(chunk: StoredChunk, { entryId }: HandlerContext): Promise<void> {
    const { name, options, supervisor } = this.#config
    const { firstIndex } = chunk
    if (firstIndex < this.#nextIndex || (firstIndex > this.#nextIndex && !options.skipGaps))
      throw movedByOthers(name, firstIndex, this.#nextIndex)

    await this.#untilDurable(chunk.lastIndex)
    let progress: Progress | undefined
    try {
      await this.#transact(transaction => {
        progress = this.#steps.run(chunk, transaction)
        return entryId({ index: progress.lastIndex })
      })
    } catch (error) {
      // A step that throws writes nothing, so each halving would run the steps before it in the same turn again.
      await nextTurn()
      if (progress?.emitter === undefined || supervisor.failure !== undefined) throw error
      const refusal = error as WalError
      if (refusal.code !== 'WAL_WRONG_EXPECTED_VERSION') throw refusedAt(progress.emitter, refusal)
      // Other code has appended to a key since emit() checked it. In a second run, emit() throws at the right entry.
      return chunk.repeat()
    }
    this.#nextIndex = progress!.lastIndex + 1
    chunk.stopAfter(progress!.lastIndex)
  }

  /** Otherwise, power loss could leave the state ahead of its input. */
  async #untilDurable(lastIndex: number): Promise<void> {
    if (settledIndex(this.#log) < lastIndex) await this.#log.durable(lastIndex)
  }

  /** `run` returns the position that it has reached. */
  async #transact(run: (transaction: Transaction) => string): Promise<void> {
    const { name, options, queue } = this.#config
    const runAndRecord = (transaction: Transaction) => {
      transaction.input = { name, position: run(transaction), keyPrefix: options.keyPrefix ?? '' }
    }
    await queue.transact(runAndRecord, { waitsForSpace: true })
    this.#isStartUnstored = false
  }
}
