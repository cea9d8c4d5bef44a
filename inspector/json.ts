// Values are displayed as slices of the stored text. JSON.parse() would round 64-bit integers, reorder numeric keys
// and drop duplicate ones.
import { type Node, parseTree } from 'jsonc-parser'
import { readableJson } from '../src/extensions/inspector/row-text.js'
import type { EntryReport } from './types.js'

const MAX_FIELD_DEPTH = 6
const MAX_ARRAY_FIELDS = 3
const fieldCache = new WeakMap<EntryReport, Map<string, string>>()

/** Returns a syntax tree, which is partial if the text was shortened. */
export function parsePayload({ kind, text }: EntryReport): Node | undefined {
  try {
    return kind === 'json' ? parseTree(text) : undefined
  } catch {
    return undefined // Nested too deeply. The payload is shown as text instead.
  }
}

export function members({ type, children = [] }: Node): [string | number, Node][] {
  if (type === 'array') return [...children.entries()]
  return children.flatMap(({ children: [name, value] = [] }): [string, Node][] =>
    name && value ? [[name.value, value]] : [],
  )
}

export function sourceText(text: string, { offset, length }: Node): string {
  return readableJson(text.slice(offset, offset + length))
}

/** Maps paths in filter syntax, such as `data.customer.name` and `headers.type`, to their display text. */
export function entryFields(entry: EntryReport): Map<string, string> {
  const cached = fieldCache.get(entry)
  if (cached !== undefined) return cached
  const fields = new Map<string, string>()
  const visit = (parent: Node, prefix: string, depth: number) => {
    for (const [name, node] of members(parent).slice(0, parent.type === 'array' ? MAX_ARRAY_FIELDS : undefined)) {
      const path = fieldPath(prefix, name)
      // A value that reaches the end of shortened text may be incomplete.
      if (node.offset + node.length < entry.text.length)
        fields.set(path, node.type === 'string' ? node.value : sourceText(entry.text, node))
      if (depth < MAX_FIELD_DEPTH) visit(node, path, depth + 1)
    }
  }
  const root = parsePayload(entry)
  if (root !== undefined) visit(root, 'data', 1)
  for (const [name, value] of Object.entries(entry.headers ?? {})) fields.set(fieldPath('headers', name), value)
  fieldCache.set(entry, fields)
  return fields
}

function fieldPath(prefix: string, name: string | number): string {
  return /^[a-z_]\w*$/i.test(String(name)) ? `${prefix}.${name}` : `${prefix}[${JSON.stringify(name)}]`
}
