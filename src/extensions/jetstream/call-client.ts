import type { Msg } from '@nats-io/nats-core'
import { WalError } from '../../common/errors.js'
import type { HealthReport } from '../../common/types/log.js'
import { monotonic } from '../../util/timers.js'
import { REPEAT_ADVICE } from '../calls/messages.js'
import {
  callSubjects,
  type OwnerNotice,
  REFUSED,
  RESULT_SUFFIX,
  RUNNING,
  replySubject,
  TICK_MS,
} from './call-protocol.js'
import { randomId } from './control.js'
import { toWalError } from './errors.js'
import type { Session } from './session.js'

/** An owner that has missed this many notices may be frozen, so new calls wait instead of risking an unknown outcome. */
const MISSED_NOTICES = 4
/** A fenced owner that is still alive keeps sending RUNNING, and its answer may tell more than an unknown outcome. */
const FENCED_SILENCE_MS = 2 * TICK_MS
const NO_RESPONDERS = 503
/** How much slower the owner's clock may run than this host's. */
const MAX_CLOCK_DRIFT = 0.01

interface SentCall {
  readonly owner: OwnerNotice
  /** Silence is counted in ticks instead of time, so that a blocked event loop here is not blamed on the owner. */
  silentTicks: number
  resolve(reply: string | undefined): void
  reject(error: WalError): void
}

/** `time` is a lower bound for the owner's clock at `receivedAt`. */
type ReceivedNotice = OwnerNotice & { receivedAt: number }

/** Tracks which host is the owner, and sends calls to it. */
export class CallClient {
  readonly #session: Session
  readonly #subjects: ReturnType<typeof callSubjects>
  readonly #inbox: string
  readonly #maxSilenceMs: number
  /** How long a call may be on its way. */
  readonly #maxDelayMs: number
  readonly #onOwnerFound: () => void
  readonly #subscribed = new Set<string>()
  readonly #sent = new Map<string, SentCall>()
  #lastCallNumber = 0
  #notice: ReceivedNotice | undefined

  constructor(session: Session, timeoutMs: number, maxSilenceMs: number, onOwnerFound: () => void) {
    this.#session = session
    this.#subjects = callSubjects(session.logName)
    this.#inbox = this.#subjects.replyPrefix + randomId()
    this.#maxSilenceMs = maxSilenceMs
    // Leaves time for the owner's first RUNNING to arrive before this host gives up.
    this.#maxDelayMs = Math.min(timeoutMs, maxSilenceMs - 2 * TICK_MS)
    this.#onOwnerFound = onOwnerFound
  }

  /** Whether a call can be sent now. The NATS client discards what is published while it reconnects. */
  get hasOwner(): boolean {
    const notice = this.#noticeWithin(MISSED_NOTICES * TICK_MS)
    const isConnected = this.#session.connection.info !== undefined
    return notice?.isServing === true && isConnected
  }

  /** The owner's last report. It outlasts a clean handover, which is therefore not a health problem. */
  get ownerHealth(): HealthReport | undefined {
    return this.#noticeWithin(this.#maxSilenceMs)?.health
  }

  /** Subscribes until the session closes. Rejects if a permission is missing. Can be repeated. */
  async listen(noticeSubject: string): Promise<void> {
    // A denied publish() reports no error, so calls would only time out.
    const published = [noticeSubject, `${this.#subjects.addressPrefix}nobody`, `${this.#inbox}.0`]
    await Promise.all(published.map(subject => this.#session.assertCanPublish(subject)))

    await this.#subscribe(`${this.#inbox}.>`, message => this.#receiveAnswer(message))
    await this.#subscribe(noticeSubject, message => this.#receiveNotice(message))
  }

  /** Resolves with the reply, or with undefined if the call is known not to have run. Check `hasOwner` first. */
  send(text: string): Promise<string | undefined> {
    const owner = this.#notice!
    const reply = replySubject(this.#inbox, ++this.#lastCallNumber, ownerTime(owner, monotonic()) + this.#maxDelayMs)
    try {
      this.#session.connection.publish(owner.address, text, { reply })
    } catch (error) {
      throw toWalError(this.#session.name, 'sending a call to', error)
    }
    return new Promise((resolve, reject) => this.#sent.set(reply, { owner, silentTicks: 0, resolve, reject }))
  }

  /** Gives up the calls of which nothing was heard for too long. Must be called every TICK_MS. */
  tick(): void {
    for (const [subject, call] of this.#sent) {
      // The first tick can come right after the call was sent, so it does not count.
      const silentMs = call.silentTicks * TICK_MS
      call.silentTicks++
      // A call that reaches a fenced owner late can append nothing, so its caller need not wait for that.
      const isFenced = this.#notice!.isTakeover && this.#notice!.claimedAt > call.owner.claimedAt
      if (silentMs < (isFenced ? FENCED_SILENCE_MS : this.#maxSilenceMs)) continue

      this.#sent.delete(subject)
      const message = `The owner of ${this.#session.name} did not answer a call for ${silentMs} ms. The function may or may not have run. ${REPEAT_ADVICE}`
      call.reject(new WalError('WAL_OUTCOME_UNKNOWN', message))
    }
  }

  async #subscribe(subject: string, onMessage: (message: Msg) => void): Promise<void> {
    if (this.#subscribed.has(subject)) return
    await this.#session.subscribe(subject, onMessage)
    this.#subscribed.add(subject)
  }

  #noticeWithin(maxAgeMs: number): OwnerNotice | undefined {
    const notice = this.#notice
    return notice !== undefined && monotonic() - notice.receivedAt <= maxAgeMs ? notice : undefined
  }

  #receiveNotice(message: Msg): void {
    const notice = parseNotice(message)
    if (!notice?.address.startsWith(this.#subjects.addressPrefix)) return

    if (notice.isServing) {
      // A notice that was held up must not make the next calls look late.
      const receivedAt = monotonic()
      const knownTime = this.#notice?.address === notice.address ? ownerTime(this.#notice, receivedAt) : -Infinity
      this.#notice = { ...notice, receivedAt, time: Math.max(notice.time, knownTime) }
      this.#onOwnerFound()
    } else {
      this.#stopUsing(notice.address)
    }
  }

  #receiveAnswer(message: Msg): void {
    const isResult = message.subject.endsWith(RESULT_SUFFIX)
    const subject = isResult ? message.subject.slice(0, -RESULT_SUFFIX.length) : message.subject
    const call = this.#sent.get(subject)
    if (call === undefined) return

    const text = message.string()
    if (isResult) {
      this.#sent.delete(subject)
      call.resolve(text)
    } else if (text === RUNNING) {
      call.silentTicks = 0
    } else if (text === REFUSED || message.headers?.code === NO_RESPONDERS) {
      this.#stopUsing(call.owner.address)
      this.#sent.delete(subject)
      call.resolve(undefined)
    }
  }

  /** Lasts until the next notice. A successor's notice may already have arrived. */
  #stopUsing(address: string): void {
    if (this.#notice?.address === address) this.#notice.isServing = false
  }
}

/** A lower bound for the owner's clock when this host's clock shows `now`. */
function ownerTime({ time, receivedAt }: ReceivedNotice, now: number): number {
  return time + (now - receivedAt) * (1 - MAX_CLOCK_DRIFT)
}

/** Returns undefined for anything else, such as the empty message that checks the permissions. */
function parseNotice(message: Msg): OwnerNotice | undefined {
  try {
    const notice = message.json<OwnerNotice>()
    const { address, time, health } = notice
    return typeof address === 'string' && Number.isFinite(time) && Array.isArray(health.reasons) ? notice : undefined
  } catch {
    return undefined
  }
}
