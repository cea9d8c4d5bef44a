import type { Msg } from '@nats-io/nats-core'
import type { NatsConnection } from '@nats-io/transport-node'
import { describe, expect, it, onTestFinished } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { WalError } from '../../src/core/errors.js'
import { followJetStreamWal } from '../../src/jetstream/follow.js'
import { openJetStreamWal } from '../../src/jetstream/open.js'
import { collectData, fill } from '../contract/fixture.js'
import { rejection, until, walError } from '../helpers/waiting.js'
import { answering } from './answering.js'
import { oneServer } from './one-server.js'
import { NO_SERVER, natsServer } from './server.js'

let made = 0
const newName = () => `stale-${process.pid}-${made++}`
const encoding = text()

/** What comes by waits while it is shut. */
class Gate {
  isShut = false
  #go: (() => void) | undefined

  async pass(): Promise<void> {
    if (this.isShut)
      await new Promise<void>(resolve => {
        this.#go = resolve
      })
  }

  get isWaitedAt(): boolean {
    return this.#go !== undefined
  }

  open(): void {
    this.isShut = false
    this.#go?.()
  }
}

describe.skipIf(natsServer === undefined)(
  `who has not heard the news (${natsServer ? 'nats-server' : NO_SERVER})`,
  () => {
    const at = oneServer()

    /** A connection on which nobody hears how far a log is. */
    function deaf(): NatsConnection {
      return new Proxy(at.nc, {
        get(target, key) {
          const value: unknown = Reflect.get(target, key)
          if (key === 'subscribe')
            return (subject: string, options: object) =>
              target.subscribe(subject.endsWith('.tip') ? `nowhere.${subject}` : subject, options)
          return typeof value === 'function' ? value.bind(target) : value
        },
      })
    }

    it('a follower does not take for damage what a reset has removed', async () => {
      const name = newName()
      const wal = await openJetStreamWal(at.nc, name, { encoding })
      onTestFinished(() => wal.close())
      await fill(wal, 10)
      const follower = await followJetStreamWal(deaf(), name, { encoding, pollIntervalMs: 600_000, readCacheBytes: 1 })
      onTestFinished(() => follower.close())
      await wal.reset(3)
      await fill(wal, 2)
      expect((await walError(follower.get(8), 'WAL_INDEX_OUT_OF_RANGE')).lastIndex).toBe(4)
      expect(await collectData(follower.replay())).toEqual(['entry 3', 'entry 4'])
    })

    describe('a replay that a follower begins just before it hears of a cut', () => {
      /** The follower hears of the cut, and not yet of the `added` entries that were written behind it by then. */
      async function beginBeforeCut(added: number) {
        const name = newName()
        const wal = await openJetStreamWal(at.nc, name, { encoding })
        onTestFinished(() => wal.close())
        await fill(wal, 10)
        const question = new Gate()
        const answer = new Gate()
        let isSilent = false
        const late = answering(deaf(), async (subject, ask) => {
          if (!subject.includes('STREAM.INFO')) return ask()
          await question.pass()
          if (isSilent) throw new Error('nobody answers')
          const answered = await ask()
          await answer.pass()
          return answered
        })
        const options = { encoding, pollIntervalMs: 20, timeoutMs: 300 }
        const follower = await followJetStreamWal(late, name, options)
        onTestFinished(() => follower.close())
        question.isShut = true
        await until(() => question.isWaitedAt)
        await wal.truncateAfter(5)
        answer.isShut = true
        question.open()
        await until(() => answer.isWaitedAt)
        for (let n = 1; n <= added; n++) await wal.append(`new ${n}`)
        const replay = follower.replay()
        const hear = async () => {
          const heard = new Promise(resolve => follower.once('truncate', resolve))
          answer.open()
          await heard
        }
        const silence = () => {
          isSilent = true
        }
        return { replay, hear, silence }
      }

      it.each([0, 2, 5, 8])('gives what was written behind the cut up to its end: %i entries', async added => {
        const { replay, hear } = await beginBeforeCut(added)
        await hear()
        const kept = [1, 2, 3, 4, 5].map(n => `entry ${n}`)
        const written = [1, 2, 3, 4, 5].slice(0, added).map(n => `new ${n}`)
        expect(await collectData(replay)).toEqual([...kept, ...written])
      })

      it('fails where nobody says what lies behind the cut', async () => {
        const { replay, hear, silence } = await beginBeforeCut(5)
        silence()
        await hear()
        await walError(collectData(replay), 'WAL_IO')
      })
    })

    it('a writer that was taken over says so, and not that entries are lost', async () => {
      const name = newName()
      const old = await openJetStreamWal(deaf(), name, { encoding, readCacheBytes: 1, frameMaxBytes: 1 })
      onTestFinished(() => old.close())
      for (const n of [1, 2, 3, 4]) await old.append(`entry ${n}`)
      const wal = await openJetStreamWal(at.nc, name, { encoding })
      onTestFinished(() => wal.close())
      await wal.truncateBefore(4)
      expect(await walError(old.get(2), 'WAL_FAILED')).toMatchObject({ fenced: true })
      await until(() => old.status === 'failed')
    })

    it.each([
      ['hears of it', () => at.nc],
      ['finds it by itself', () => deaf()],
    ])('a reader and a writer of a log in whose place is another: who %s', async (_, connection) => {
      const name = newName()
      const options = { encoding, frameMaxBytes: 1, readCacheBytes: 1 }
      const old = await openJetStreamWal(connection(), name, options)
      onTestFinished(() => old.close())
      for (const n of [1, 2, 3]) await old.append(`old ${n}`)
      const follower = await followJetStreamWal(connection(), name, {
        encoding,
        pollIntervalMs: 200,
        readCacheBytes: 1,
      })
      onTestFinished(() => follower.close())
      const tail = follower.tail()
      for (const n of [1, 2, 3]) expect((await tail.next()).value?.data).toBe(`old ${n}`)
      const next = rejection(tail.next())
      await at.nc.request(`$JS.API.STREAM.DELETE.WAL_${name}`)
      const wal = await openJetStreamWal(at.nc, name, options)
      onTestFinished(() => wal.close())
      for (const n of [1, 2, 3, 4, 5]) await wal.append(`new ${n}`)
      expect(await next).toMatchObject({ code: 'WAL_NOT_FOUND' })
      expect(['WAL_NOT_FOUND', 'WAL_FAILED']).toContain(((await rejection(old.append('x'))) as WalError).code)
      expect(await collectData(wal.replay())).toEqual([1, 2, 3, 4, 5].map(n => `new ${n}`))
    })

    it('a consumer does not take a late copy of its own position for that of another reader', async () => {
      let puts = 0
      let gets = 0
      const isPosition = (subject: string) => subject.startsWith('$KV.')
      const parted = answering(at.nc, async (subject, ask) => {
        // The first copy has no answer and is stored; who asks for it is told by a server that has not heard of it.
        if (isPosition(subject) && ++puts === 2) return ask().then(() => Promise.reject(new Error('timeout')))
        const isQuestion = subject.includes('STREAM.MSG.GET.KV_') && puts >= 2
        if (isQuestion && ++gets <= 2) return { json: () => ({ message: { seq: 1, subject: '', data: '' } }) } as Msg
        return ask()
      })
      const wal = await openJetStreamWal(parted, newName(), { encoding })
      onTestFinished(() => wal.close())
      await fill(wal, 3)
      const consumer = wal.consumer('view')
      await consumer.checkpoint(1)
      await consumer.checkpoint(2)
      await consumer.checkpoint(3)
      expect([consumer.checkpointIndex, gets > 1]).toEqual([3, true])
    })

    it.each([1, 2, 3, 4, 5, 6])('an opening goes on when its question %i has no answer', async lost => {
      const name = newName()
      await openJetStreamWal(at.nc, name, { encoding }).then(wal => wal.close())
      let asked = 0
      const lossy = answering(at.nc, (_, ask) => {
        const answer = ask()
        if (++asked !== lost) return answer
        return answer.then(() => Promise.reject(Object.assign(new Error('timeout'), { name: 'TimeoutError' })))
      })
      const wal = await openJetStreamWal(lossy, name, { encoding })
      expect([await wal.append('a'), await wal.append('b'), await wal.append('c')]).toEqual([1, 2, 3])
      await wal.close()
      expect(asked).toBeGreaterThan(lost)
    })
  },
)
