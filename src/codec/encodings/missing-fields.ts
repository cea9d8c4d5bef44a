/* An entry of another release can lack a field that today's schema promises. One that this schema has written lacks nothing. */

import type { EntryMetadata, StandardSchema } from '../../common/types/entries.js'
import { isObject } from '../../util/plain-object.js'
import { waitForClock } from './conversion.js'
import { mayBeFromClock } from './generated.js'
import { createWalk, isLeaf, type OnField, type SchemaNode, type Walk } from './json-schema.js'
import { asJson, attempt, copyOf, differences, isContainer, isSame, valueAt } from './json-tree.js'

type Default = { readonly id: number; readonly key: string; readonly value: unknown }
export type Defaults = Walk<Default> | undefined
type Upcast = (stored: unknown, entry: EntryMetadata) => unknown

/** The result promises nothing if the schema's library lacks Standard JSON Schema, or cannot convert this schema. */
export function outputOf(schema: StandardSchema<unknown>): SchemaNode {
  const { jsonSchema } = schema['~standard'] as { jsonSchema?: { output(options: object): unknown } }
  // Without these options, Zod and ArkType throw at a transform or a Date.
  const options = { target: 'draft-2020-12', libraryOptions: { unrepresentable: 'any', fallback: () => ({}) } }
  const output = attempt(() => jsonSchema?.output(options))
  return isObject(output) ? output : {}
}

/** Visits the names of the fields that the schema's output always has. */
export function requiredFieldsOf(schema: StandardSchema<unknown>): Walk<string> | undefined {
  const isKnown = (form: SchemaNode) => !isLeaf(form) || 'type' in form || 'const' in form || 'enum' in form
  return createWalk(outputOf(schema), (key, forms, isRequired) =>
    isRequired && forms.every(isKnown) ? key : undefined,
  )
}

/** Visits the fields that have a constant default. */
export function defaultsOf(schema: StandardSchema<unknown>): Defaults {
  const root = outputOf(schema)
  let count = 0
  let unsteady: Set<unknown> | undefined
  return createWalk(root, (key, forms, isRequired) => {
    const node = forms.find(form => form.default !== undefined)
    // In an optional field, a default can be a mere annotation. But Valibot lists every field with a default as optional.
    if (node === undefined || !(isRequired || schema['~standard'].vendor === 'valibot')) return undefined
    unsteady ??= nodesThatChange(root, schema)
    const value = node.default
    const isConstant = !unsteady.has(node) && !mayBeFromClock(value)
    return isConstant && isAsRead(node) ? { id: count++, key, value } : undefined
  })
}

/** False for a Date, which only an upcast can revive, and for text that Valibot would still convert to another type. */
function isAsRead({ default: value, type }: SchemaNode): boolean {
  if (typeof value !== 'string') return isSame(value, asJson(value))
  return type === undefined ? new Date(value).toJSON() !== value : type.includes('string')
}

/** Each conversion runs the functions that generate defaults. */
function nodesThatChange(root: SchemaNode, schema: StandardSchema<unknown>): Set<unknown> {
  waitForClock()
  const paths = differences(root, outputOf(schema))
  return new Set(paths.flatMap(path => path.map((key, i) => key === 'default' && valueAt(root, path.slice(0, i)))))
}

const fill: OnField<Default> = (parent, { key, value }) => {
  // A reader may modify a list or an object, so each entry gets its own.
  if (parent[key] === undefined) parent[key] = isObject(value) ? copyOf(value) : value
}

/** Returns the record that readers get. An upcast runs first, so that its values win, and a field that it removes stays absent. */
export function withDefaults(
  defaults: Defaults,
  stored: unknown,
  upcast: Upcast | undefined,
  entry: EntryMetadata,
): unknown {
  if (upcast === undefined) {
    defaults?.(stored, fill)
    return stored
  }
  if (defaults === undefined) return upcast(stored, entry)

  const wasStored: boolean[] = []
  defaults(stored, (parent, field) => {
    wasStored[field.id] = parent[field.key] !== undefined && wasStored[field.id] !== false
  })
  const record = upcast(stored, entry)
  defaults(record, (parent, field) => {
    if (!wasStored[field.id] && isContainer(parent) && Object.isExtensible(parent)) fill(parent, field)
  })
  return record
}
