import type { NatsConnection } from '@nats-io/nats-core'
import { expect, it } from 'vitest'
import { LeaderContact } from '../../../src/extensions/jetstream/leader-contact.js'

const clock = { now: 0 }
const REQUEST_MS = 2000

/** Each reconnect leads to the next server of `pool`. */
function connectTo(pool: string[], { reconnect = true, isCluster = true } = {}) {
  const startedAt = clock.now
  const movedAfterSeconds: number[] = []
  const connection = {
    options: { reconnect },
    get info() {
      return { server_id: pool[movedAfterSeconds.length % pool.length], cluster: isCluster ? 'c' : undefined }
    },
    async reconnect() {
      movedAfterSeconds.push((clock.now - startedAt) / 1000)
      contact.onReconnect()
    },
  }
  const contact = new LeaderContact(connection as unknown as NatsConnection)

  function failFor(seconds: number): void {
    for (const end = clock.now + 1000 * seconds; clock.now < end; ) {
      clock.now += REQUEST_MS
      contact.onFailure(clock.now - REQUEST_MS, clock.now)
    }
  }
  return { contact, failFor, movedAfterSeconds }
}

it('moves after ten seconds without a leader, and less often if that does not help', () => {
  const { failFor, movedAfterSeconds } = connectTo(['n1', 'n2', 'n3'])
  failFor(120)
  expect(movedAfterSeconds).toEqual([10, 30, 70, 110])
})

it('moves again at once, but only once, if the client returns to the same server', () => {
  const { failFor, movedAfterSeconds } = connectTo(['n1'])
  failFor(60)
  expect(movedAfterSeconds).toEqual([10, 12, 52])
})

it('stays while a leader answers now and then, as for another log on the connection', () => {
  const { contact, failFor, movedAfterSeconds } = connectTo(['n1', 'n2'])
  for (let round = 0; round < 10; round++) {
    failFor(8)
    contact.onAnswer()
  }
  expect(movedAfterSeconds).toEqual([])
})

it('does not count a time without requests', () => {
  const { failFor, movedAfterSeconds } = connectTo(['n1', 'n2'])
  failFor(4)
  clock.now += 60_000
  failFor(4)
  expect(movedAfterSeconds).toEqual([])
})

it('outlasts an election during which requests fail at once', () => {
  const { contact, movedAfterSeconds } = connectTo(['n1', 'n2'])
  for (const end = clock.now + 9500; clock.now < end; clock.now += 100) contact.onFailure(clock.now, clock.now)
  expect(movedAfterSeconds).toEqual([])
})

it('stays if a request has timed out because the process was frozen', () => {
  const { contact, movedAfterSeconds } = connectTo(['n1', 'n2'])
  clock.now += 60_000
  contact.onFailure(clock.now - 60_000, clock.now)
  expect(movedAfterSeconds).toEqual([])
})

it.for([{ reconnect: false }, { isCluster: false }])('never moves with %o', options => {
  const { failFor, movedAfterSeconds } = connectTo(['n1', 'n2'], options)
  failFor(100)
  expect(movedAfterSeconds).toEqual([])
})
