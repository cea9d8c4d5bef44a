import { createHash } from 'node:crypto'

const POOL_SIZE = 4096
const TYPES = ['OrderPlaced', 'PaymentCaptured', 'ItemShipped', 'AddressChanged']
const CITIES = ['London', 'Berlin', 'Lisbon', 'Austin', 'Osaka']
export const START_TIME = Date.UTC(2024, 0, 1)

export const times = (length, create) => Array.from({ length }, (_, i) => create(i))
export const median = values => values.toSorted((a, b) => a - b)[values.length >> 1]

/** Payloads are created in advance, so that no contender pays for them. */
function pooled(create) {
  const pool = times(POOL_SIZE, create)
  return index => pool[index % POOL_SIZE]
}

/** The payload of the entry at an index: about 220 bytes of JSON, or 256 incompressible bytes. */
export const payloads = {
  json: pooled(id => ({
    type: TYPES[id % 4],
    account: `account-${(id * 7919) % 1000}`,
    id,
    at: new Date(START_TIME + id * 293_003).toISOString(),
    customer: { name: `customer ${(id * 7919) % 9973}`, city: CITIES[id % 5] },
    lines: [{ sku: `sku-${id % 503}`, n: 1 + (id % 3), cents: 100 + id }],
    note: 'leave at the door',
  })),
  bytes: pooled(id => createHash('shake256', { outputLength: 256 }).update(`${id}`).digest()),
}

/** For building large JSON logs quickly: serialized events, and an encoding that stores them unchanged. */
export const serializedJson = pooled(index => Buffer.from(JSON.stringify(payloads.json(index))))
export const rawJsonEncoding = { name: 'json', encode: bytes => bytes, decode: bytes => bytes }

let seed = 1

/** An integer from 1 to `max`. Every process gets the same sequence (Park-Miller). */
export function random(max) {
  seed = (seed * 48_271) % 2_147_483_647
  return 1 + (seed % max)
}
