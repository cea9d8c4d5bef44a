/* Random Zod schemas, each with a generator of the records that it accepts. */

import { z } from 'zod'

export interface Generated {
  readonly name: string
  readonly schema: z.ZodType
  readonly makeRecord: () => unknown
}

/** The value of each field that a schema does not list. */
export const UNLISTED = 'UNLISTED'
/** The value of each field that a transform drops or renames. */
export const SECRET = 'SECRET'

const toMs = (seconds: number) => seconds * 1000
const byTag = (all: unknown[]) => (all as { tag: number }[]).toSorted((a, b) => a.tag - b.tag)

/** A plain schema returns JSON, and would not convert its output again. */
export function generateSchema(random: () => number, isPlain: boolean): Generated {
  const below = (limit: number) => Math.floor(random() * limit)
  const pick = <T>(all: readonly T[]) => all[below(all.length)]!
  const maybe = (make: () => unknown) => () => (random() < 0.5 ? undefined : make())
  const number = () => 1 + below(9)
  const word = () => pick(['tea', 'jam', 'oil'])
  const iso = () => new Date(number() * 1e11).toJSON()
  const field = (name: string, schema: z.ZodType, makeRecord: () => unknown) => ({ name, schema, makeRecord })
  let serial = 0

  const plainFields = [
    field('number', z.number(), number),
    field('optional', z.number().optional(), maybe(number)),
    field('union', z.union([z.number(), z.string().trim()]), () => pick([number(), ` ${word()}`])),
    field('default', z.number().default(7), maybe(number)),
    field(
      'id',
      z.string().default(() => `id-${++serial}`),
      maybe(word),
    ),
    field('coerce', z.coerce.number(), () => pick([number(), String(number())])),
    field(
      'mask',
      z.string().transform(text => `*${text.slice(-2)}`),
      word,
    ),
    field(
      'tags',
      z.array(z.string()).transform(all => all.toSorted()),
      () => [word(), word()],
    ),
    field('keys', z.record(z.string().toLowerCase(), z.number()), () => ({ [pick(['Tea', 'tea'])]: number() })),
  ]
  const otherFields = [
    field('unit', z.number().transform(toMs), number),
    field('defaultUnit', z.number().default(30).transform(toMs), maybe(number)),
    field(
      'parse',
      z.string().default('1').transform(Number),
      maybe(() => String(number())),
    ),
    field('date', z.coerce.date(), iso),
    field(
      'now',
      z.coerce.date().default(() => new Date()),
      maybe(iso),
    ),
    field('bigint', z.coerce.bigint(), () => String(number())),
  ]

  function objectOf(depth: number): Generated {
    const fields = Array.from({ length: 1 + below(3) }, (_, i) => [`f${i}`, fieldOf(depth)] as const)
    const mode = pick(['object', 'object', 'object', 'strictObject', 'looseObject'] as const)
    const transform = random() < 0.15 ? pick(['rename', 'drop']) : ''
    const shape: Record<string, z.ZodType> = { tag: z.number() }
    for (const [key, { schema }] of fields) shape[key] = schema
    if (transform !== '') shape.secret = transform === 'rename' ? z.string() : z.string().optional()

    const object: z.ZodType<Record<string, unknown>> = z[mode](shape)
    const withoutSecret = ({ secret, ...rest }: Record<string, unknown>) =>
      transform === 'rename' ? { ...rest, size: String(secret).length } : rest
    function makeRecord(): unknown {
      const record: Record<string, unknown> = { tag: below(1e9) }
      if (mode !== 'strictObject' && random() < 0.3) record.extra = mode === 'object' ? UNLISTED : number()
      for (const [key, { makeRecord }] of fields) record[key] = makeRecord()
      if (transform !== '') record.secret = SECRET
      return record
    }
    const name = `${mode}{${fields.map(([, { name }]) => name)}}${transform}`
    return { name, schema: transform === '' ? object : object.transform(withoutSecret), makeRecord }
  }

  function fieldOf(depth: number): Generated {
    if (depth === 0 || random() < 0.65) return pick(isPlain || random() < 0.6 ? plainFields : otherFields)
    const item = objectOf(depth - 1)
    const kind = pick(['object', 'list', 'sorted'])
    if (kind === 'object') return item
    const schema = kind === 'list' ? z.array(item.schema) : z.array(item.schema).transform(byTag)
    return field(`${kind}[${item.name}]`, schema, () => Array.from({ length: below(4) }, item.makeRecord))
  }

  return objectOf(2)
}
