// Runs the command handlers of Emmett, an event sourcing library, on a log. The adapter is in emmett-store.ts.
import assert from 'node:assert/strict'
import { CommandHandler, type Event } from '@event-driven-io/emmett'
import { tempDirectory } from '../support/demo.js'
import { openEventStore } from './emmett-store.js'

type SeatReserved = Event<'SeatReserved', { guest: string; at: Date }>

const SEATS = 3
const guestList = {
  initialState: (): string[] => [],
  evolve: (guests: string[], { data }: SeatReserved) => [...guests, data.guest],
}
// After a version conflict, Emmett reloads the stream and runs the command again.
const handle = CommandHandler<string[], SeatReserved>({ ...guestList, retry: { onVersionConflict: SEATS } })

function reserve(guest: string, guests: string[]): SeatReserved[] {
  if (guests.length >= SEATS) return []
  return [{ type: 'SeatReserved', data: { guest, at: new Date() } }]
}

const directory = tempDirectory()
const store = await openEventStore(directory)
const requests = ['ada', 'bob', 'eve', 'joe', 'kim', 'max']
const commands = requests.map(guest => handle(store, 'table-1', guests => reserve(guest, guests)))
const results = await Promise.all(commands)
await store.close()

const confirmed = results.flatMap(result => result.newEvents).map(event => event.data.guest)
assert.equal(confirmed.length, SEATS)
console.log(`${requests.length} guests competed for ${SEATS} seats. Confirmed: ${confirmed.join(', ')}.`)

const reopened = await openEventStore(directory)
const { state, currentStreamVersion } = await reopened.aggregateStream<string[], SeatReserved>('table-1', guestList)
await reopened.close()

assert.deepEqual(state.toSorted(), confirmed)
console.log(`After reopening, the stream is at version ${currentStreamVersion} and lists the same guests.`)
