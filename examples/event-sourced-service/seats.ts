// The commands and queries of a seat reservation service. They run in whichever process owns the log.
import { createHmac } from 'node:crypto'
import { aggregates, command, type Wal } from 'walrus-wal'

export type Event =
  | { type: 'Registered'; email: string }
  | { type: 'Booked'; seat: string }
  | { type: 'Claimed'; by: string }
  | { type: 'Erased' }

const secret = process.env['EMAIL_SECRET'] // It must never change.
if (!secret) throw new Error('Set EMAIL_SECRET')
const emailKey = (email: string) => `email-${createHmac('sha256', secret).update(email.toLowerCase()).digest('hex')}`

export const refuse = (status: number, message: string) => Object.assign(new Error(message), { status })

export function serve(owned: Wal<Event>) {
  const customers = aggregates(owned, {
    initial: (): { email: string; seats: string[] } | undefined => undefined,
    evolve(customer, event) {
      if (event.type === 'Registered') return { email: event.email, seats: [] }
      if (event.type === 'Booked' && customer) return { ...customer, seats: [...customer.seats, event.seat] }
      return customer
    },
  })
  const claims = aggregates(owned, {
    initial: (): string => '',
    evolve: (_, event) => (event.type === 'Claimed' ? event.by : ''),
  })

  return {
    register: (id: string, email: string) =>
      command(owned, async ({ load, append }) => {
        const holder = await load(claims, emailKey(email))
        if (holder === id) return // The client has repeated the request.
        if (holder || (await load(customers, id))) throw refuse(409, 'The id or the address is taken')
        append(id, { type: 'Registered', email })
        append(emailKey(email), { type: 'Claimed', by: id })
      }),

    book: (id: string, seat: string) =>
      command(owned, async ({ load, append }) => {
        const customer = await load(customers, id)
        if (!customer) throw refuse(404, 'No such customer')
        if (customer.seats.includes(seat)) return // The client has repeated the request.
        if (customer.seats.length >= 4) throw refuse(409, 'Too many seats')
        if (await load(claims, seat)) throw refuse(409, 'The seat is taken')
        append(id, { type: 'Booked', seat })
        append(seat, { type: 'Claimed', by: id })
      }),

    erase: (id: string) =>
      command(owned, async ({ load, append }) => {
        const customer = await load(customers, id)
        if (!customer) return
        for (const key of [id, emailKey(customer.email), ...customer.seats])
          append(key, { type: 'Erased' }, { deletes: 'key' })
      }),

    customer: async (id: string) => (await customers.load(id)).state,
    seats: () => owned.keys({ keyPrefix: 'seat-' }).toArray(),
  }
}
