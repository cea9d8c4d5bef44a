/*
 * A stored entry can lack a field that today's schema promises. The JSON Schema of the schema's output lists those fields
 * and their defaults. So a read never runs the schema, and an entry that this schema has written lacks nothing.
 */

import { asRefusedResult } from '../../common/callbacks.js'
import { WalError } from '../../common/errors.js'
import type { StandardSchema } from '../../common/types/entries.js'
import { isObject } from '../../util/plain-object.js'
import { attempt, copyOf, isContainer, isSameAt, type Path, setAt, valueAt } from './json-tree.js'

/** What a transform returns is unknown, and may be undefined. So its shape has no `type`, and is not `isKnown`. */
export type Shape = { type: unknown; isKnown: boolean; fields: Field[]; branches: Shape[]; items: Shape | undefined }
/** `fill` is its default. `values` lists all that it can have, as for the tag of a union. */
type Field = { key: string; shape: Shape; isPromised: boolean; fill: unknown; values: unknown[] | undefined }
type Gap = { path: (string | number)[]; fill: unknown }

/** The shape promises nothing if the schema's library lacks Standard JSON Schema. */
export function outputShape(schema: StandardSchema<unknown>): Shape {
  const { jsonSchema } = schema['~standard'] as { jsonSchema?: { output(options: object): unknown } }
  // Without these options, Zod and ArkType throw at a transform or a Date.
  const options = { target: 'draft-2020-12', libraryOptions: { unrepresentable: 'any', fallback: () => ({}) } }
  const [root, again] = [0, 1].map(() => attempt(() => jsonSchema?.output(options)))
  const shapes = new Map<unknown, Shape>()

  function shapeAt(path: Path): Shape {
    const node = Object(valueAt(root, path))
    if (node.$ref !== undefined) return shapeAt(node.$ref.split('/').slice(1))
    if (shapes.has(node)) return shapes.get(node)!
    const shape: Shape = { type: node.type, isKnown: 'type' in node, fields: [], branches: [], items: undefined }
    shapes.set(node, shape)
    const union = node.oneOf ? 'oneOf' : 'anyOf'
    for (let i = 0; i < node[union]?.length; i++) shape.branches.push(shapeAt([...path, union, i]))
    if (node[union]) shape.isKnown = shape.branches.every(branch => branch.isKnown)
    if (node.items) shape.items = shapeAt([...path, 'items'])
    for (const key in node.properties) shape.fields.push(fieldAt([...path, 'properties', key], key, node.required))
    return shape
  }

  function fieldAt(path: Path, key: string, required: string[] = []): Field {
    const node = Object(valueAt(root, path))
    const shape = shapeAt(path)
    // A generated default differs the second time, unless it comes from a slow clock. That gives four digits in a row.
    const isConstant = isSameAt([...path, 'default'], root, again) && !/\d{4}/.test(JSON.stringify(node.default))
    // Release 0.1 did not store generated defaults, so they may be absent.
    const isPromised = required.includes(key) && ('default' in node ? isConstant : shape.isKnown)
    const values = 'const' in node ? [node.const] : node.enum
    return { key, shape, isPromised, fill: node.default, values }
  }
  return shapeAt([])
}

/** Adds the promised fields that `value` lacks to `gaps`. Their paths grow on the way back, which is cheaper. */
export function findGaps(
  { fields, branches, items }: Shape,
  value: unknown,
  gaps: Gap[],
  name?: string | number,
): Gap[] {
  if (!isObject(value)) return gaps
  const start = gaps.length
  const branch = branches.length > 0 ? onlyBranchFor(value, branches) : undefined
  if (branch) findGaps(branch, value, gaps)
  if (items && Array.isArray(value)) for (let i = 0; i < value.length; i++) findGaps(items, value[i], gaps, i)
  for (const { key, shape, isPromised, fill } of fields) {
    if (value[key] !== undefined) findGaps(shape, value[key], gaps, key)
    else if (isPromised) gaps.push({ path: [key], fill })
  }
  if (name !== undefined) for (let i = start; i < gaps.length; i++) gaps[i]!.path.unshift(name)
  return gaps
}

function onlyBranchFor(value: Record<string, unknown>, branches: Shape[]): Shape | undefined {
  const kind = Array.isArray(value) ? 'array' : 'object'
  const allows = ({ key, values }: Field) =>
    values === undefined || value[key] === undefined || values.includes(value[key])
  const fitting = branches.filter(
    ({ type, fields }) => (typeof type !== 'string' || type === kind) && fields.every(allows),
  )
  return fitting.length === 1 ? fitting[0] : undefined
}

/** An upcast has the last word: its values stay, and its result may lack any field. */
export function fillGap(record: unknown, { path, fill }: Gap, hasUpcast: boolean, index: number | undefined): void {
  if (fill === undefined && !hasUpcast) {
    const message = `Entry ${index} lacks the field '${path.join('.')}', which the schema requires. Give it a default, or a value in 'upcast', or make it optional. If a later release has written the entry, deploy that release here`
    // A fault of the program, so an error policy may not drop the entry for it.
    throw asRefusedResult(new WalError('WAL_INVALID_OPTION', message, { index }))
  }
  const parent = valueAt(record, path.slice(0, -1))
  const isOpen = isContainer(parent) && Object.isExtensible(parent) && valueAt(record, path) === undefined
  if (isOpen && fill !== undefined) setAt(record, path, copyOf(fill))
}
