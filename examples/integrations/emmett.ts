// Runs the command handlers of Emmett, an event sourcing library, on a log. The adapter is in emmett-store.ts.
import { CommandHandler, type Event } from '@event-driven-io/emmett'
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
  if (guests.length >= SEATS || guests.includes(guest)) return []
  return [{ type: 'SeatReserved', data: { guest, at: new Date() } }]
}

const store = await openEventStore('data/reservations')
const requests = ['ada', 'bob', 'eve', 'joe', 'kim', 'max']
const results = await Promise.all(requests.map(guest => handle(store, 'table-1', guests => reserve(guest, guests))))
const confirmed = results.flatMap(result => result.newEvents).map(event => event.data.guest)
console.log(`Confirmed now: ${confirmed.join(', ') || 'nobody'}`)

const { state } = await store.aggregateStream<string[], SeatReserved>('table-1', guestList)
console.log(`At the table: ${state.toSorted().join(', ')}`)
await store.close()
