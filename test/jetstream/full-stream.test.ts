import type { Msg } from '@nats-io/nats-core'
import { describe, expect, it, onTestFinished } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { Wal } from '../../src/core/types.js'
import type { StreamInfo } from '../../src/jetstream/api.js'
import { openJetStreamWal } from '../../src/jetstream/open.js'
import { collectData, fill, range } from '../contract/fixture.js'
import { until, walError } from '../helpers/waiting.js'
import { type Answer, answering } from './answering.js'
import { oneServer } from './one-server.js'
import { NO_SERVER, natsServer } from './server.js'

const isEntries = (subject: string) => subject.endsWith('.log')
const isControl = (subject: string) => subject.endsWith('.ctl')
const isInfo = (subject: string) => subject.includes('STREAM.INFO.WAL_')
const isPurge = (subject: string) => subject.includes('STREAM.PURGE')
const noRoom = { json: () => ({ error: { err_code: 10077, description: 'maximum bytes exceeded' } }) } as unknown as Msg

/** A stream that takes entries, or has no room for them, as a test says; and answers that wait. */
class Stream {
  isFull = false
  /** Of the account or the servers, where no setting of the stream makes room. */
  refusesControls = false
  /** Answers to matching requests wait for `letGo`. */
  #held: ((subject: string) => boolean) | undefined
  #waiting: (() => void)[] = []

  /** `most`: of so many, and no more. */
  hold(which: (subject: string) => boolean, most = Number.POSITIVE_INFINITY): void {
    this.#held = subject => which(subject) && this.held < most
  }

  letGo(): void {
    this.#held = undefined
    for (const go of this.#waiting.splice(0)) go()
  }

  get held(): number {
    return this.#waiting.length
  }

  readonly answer: Answer = async (subject, ask) => {
    const isRefused = (this.isFull && isEntries(subject)) || (this.refusesControls && isControl(subject))
    const answer = isRefused ? noRoom : await ask()
    if (this.#held?.(subject)) await new Promise<void>(resolve => this.#waiting.push(resolve))
    return answer
  }
}

let made = 0

describe.skipIf(natsServer === undefined)(`a full stream (${natsServer ? 'nats-server' : NO_SERVER})`, () => {
  const at = oneServer()

  async function open(stream = new Stream(), name = `full-${process.pid}-${made++}`) {
    const reopen = () => openJetStreamWal(at.nc, name, { encoding: text(), resumeRetryMs: 0 })
    // With so low a mark everything is sent at once.
    const options = { encoding: text(), resumeRetryMs: 0, highWaterMark: 1 }
    const wal: Wal<string> = await openJetStreamWal(answering(at.nc, stream.answer), name, options)
    onTestFinished(() => {
      stream.isFull = false
      stream.letGo()
      return wal.close().catch(() => undefined)
    })
    return { wal, stream, reopen }
  }

  it('takes a truncation that comes while what is held is tried', async () => {
    const { wal, stream } = await open()
    await fill(wal, 12)
    stream.isFull = true
    const held = wal.append('held')
    await until(() => wal.status === 'paused')
    stream.hold(isPurge)
    const first = wal.truncateBefore(6)
    await until(() => stream.held > 0 && wal.status === 'paused')
    stream.letGo()
    // Then the log tries by itself, and is refused. What that means is not known before the stream is asked: that answer waits.
    stream.hold(isInfo, 1)
    await first
    await until(() => stream.held > 0)
    stream.isFull = false
    const truncated = wal.truncateBefore(11)
    await new Promise(resolve => setTimeout(resolve, 50))
    stream.letGo()
    await truncated
    expect(await held).toBe(13)
    expect([wal.status, wal.firstIndex]).toEqual(['open', 11])
  })

  it('keeps the end of the log right over a cut that found no room', async () => {
    const { wal, stream, reopen } = await open()
    await fill(wal, 5)
    stream.isFull = true
    stream.hold(isEntries)
    const cut = walError(wal.append('cut off'), 'WAL_TRUNCATED')
    const truncated = wal.truncateAfter(4)
    const appended = wal.append('new')
    await until(() => stream.held === 2)
    stream.letGo()
    await until(() => wal.status === 'paused')
    stream.isFull = false
    await wal.resume()
    await Promise.all([truncated, cut])
    expect(await appended).toBe(5)
    await wal.close()
    const again = await reopen()
    expect(await collectData(again.replay())).toEqual([...range(1, 4).map(n => `entry ${n}`), 'new'])
    await again.close()
  })

  it('tells nothing of a cut that waits to who opens the log meanwhile', async () => {
    const { wal, stream, reopen } = await open()
    await fill(wal, 5)
    stream.isFull = true
    stream.hold(isEntries)
    const gone = [wal.append('a'), wal.append('b'), wal.truncateAfter(4), wal.append('behind it')].map(one =>
      one.catch(() => 0),
    )
    await until(() => stream.held === 2)
    stream.letGo()
    await until(() => wal.status === 'paused')
    await wal.truncateBefore(2)
    const next = await reopen()
    const kept = range(2, next.lastIndex).map(n => `entry ${n}`)
    for (const data of ['A', 'B', 'C']) await next.append(data)
    await next.close()
    const again = await reopen()
    expect(await collectData(again.replay())).toEqual([...kept, 'A', 'B', 'C'])
    await again.close()
    // The old writer was paused, and is told all the same.
    await Promise.all(gone)
    expect(wal.status).toBe('failed')
  })

  it('is closed while an entry is tried: what was stored is in the log, what was refused is not', async () => {
    const { wal, stream, reopen } = await open()
    await fill(wal, 3)
    stream.isFull = true
    const held = wal.append('held')
    await until(() => wal.status === 'paused')
    stream.isFull = false
    stream.hold(isEntries)
    const resumed = wal.resume().catch(() => undefined)
    await until(() => stream.held > 0)
    const closed = wal.close()
    stream.letGo()
    const outcome = await held.then(String, (error: Error) => error.message)
    await Promise.all([resumed, closed])
    const again = await reopen()
    expect([outcome, again.lastIndex]).toEqual(['4', 4])
    expect(await again.append('behind')).toBe(5)
    expect((await collectData(again.replay())).slice(3)).toEqual(['held', 'behind'])
    await again.close()
  })

  it('refuses a truncation that finds no room itself, and does not do it later', async () => {
    const { wal, stream } = await open()
    await fill(wal, 5)
    stream.isFull = stream.refusesControls = true
    const held = wal.append('held')
    await until(() => wal.status === 'paused')
    await walError(wal.truncateBefore(3), 'WAL_NO_SPACE')
    stream.isFull = stream.refusesControls = false
    await wal.resume()
    expect([await held, wal.firstIndex, wal.status]).toEqual([6, 1, 'open'])
    await wal.truncateBefore(3)
    expect(await collectData(wal.replay())).toEqual(['entry 3', 'entry 4', 'entry 5', 'held'])
  })

  it.each([
    ['as it was set', (limit: number) => limit],
    ['as somebody has changed it since', (limit: number) => 3 * limit],
  ])('has its limit, %s, when it is opened after a process that died while it made room', async (_, changed) => {
    const name = `limit-${process.pid}-${made++}`
    const maxBytes = 4 << 20
    const api = async (call: string, payload: object = {}) =>
      (await at.nc.request(`$JS.API.STREAM.${call}.WAL_${name}`, JSON.stringify(payload))).json<StreamInfo>()
    const stream = new Stream()
    let updates = 0
    const dying = answering(at.nc, (subject, ask) =>
      subject.includes('STREAM.UPDATE') && ++updates > 1
        ? Promise.reject(new Error('it is dead'))
        : stream.answer(subject, ask),
    )
    const wal = await openJetStreamWal(dying, name, { encoding: text(), resumeRetryMs: 0, highWaterMark: 1, maxBytes })
    onTestFinished(() => wal.close().catch(() => undefined))
    await fill(wal, 5)
    stream.isFull = true
    const held = wal.append('held').catch(() => undefined)
    await until(() => wal.status === 'paused')
    const truncated = wal.truncateBefore(3).catch(() => undefined)
    await until(() => updates > 1)
    const { config } = await api('INFO')
    expect(config.max_bytes).toBeGreaterThan(maxBytes)
    if (changed(maxBytes) !== maxBytes) await api('UPDATE', { ...config, max_bytes: changed(maxBytes) })
    const next = await openJetStreamWal(at.nc, name, { encoding: text() })
    const after = (await api('INFO')).config
    expect([after.max_bytes, Object.keys(after.metadata ?? {}).filter(key => key.startsWith('walrus'))]).toEqual([
      changed(maxBytes),
      [],
    ])
    await next.close()
    await Promise.all([held, truncated])
  })

  it('keeps nobody waiting for a truncation when it is closed', async () => {
    const { wal, stream } = await open()
    await fill(wal, 5)
    stream.isFull = stream.refusesControls = true
    const outcomes = [
      walError(wal.append('held'), 'WAL_TRUNCATED'),
      walError(wal.truncateAfter(4), 'WAL_NO_SPACE'),
      walError(wal.append('behind'), 'WAL_NO_SPACE'),
    ]
    await until(() => wal.status === 'paused')
    await wal.close()
    await Promise.all(outcomes)
  })
})
