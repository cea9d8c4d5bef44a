/* A schema can report an issue for every two bytes of a record, so the sender decides how many there are. */
import { printable } from '../../util/printable.js'
import type { Path } from './json-tree.js'

/** As in Standard Schema. Each library adds fields of its own. */
export interface SchemaIssue {
  readonly message: string
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined
}

const MAX_ISSUES = 10
const MAX_TEXT_LENGTH = 500

export function describeIssues(issues: readonly SchemaIssue[]): string {
  const described = Array.from(issues.slice(0, MAX_ISSUES), describeIssue)
  if (issues.length > described.length) described.push(`and ${issues.length - described.length} more`)
  return described.join('; ')
}

/** Copies the first issues without their nested objects, which can hold the parsed record, or all issues of a union. */
export function summarizeIssues(issues: readonly SchemaIssue[]): SchemaIssue[] {
  return Array.from(issues.slice(0, MAX_ISSUES), issue => {
    const primitives = Object.entries(issue).filter(([, value]) => Object(value) !== value)
    const fields = Object.fromEntries(primitives.map(([name, value]) => [name, shorten(value)]))
    return { ...fields, message: shorten(issue.message), path: pathOf(issue).map(shorten) }
  })
}

/** The fields for which the schema of json() rejects a value during `run`. */
export function rejectedPaths(run: () => unknown): Path[] {
  try {
    run()
    return []
  } catch (error) {
    const issues: unknown = Object(error).cause
    return Array.isArray(issues) ? Array.from(issues, issue => pathOf(issue) as Path) : []
  }
}

/** An issue can quote most of the record, as when a strict schema lists the unknown fields. */
function shorten<T>(value: T): T | string {
  return typeof value === 'string' && value.length > MAX_TEXT_LENGTH ? printable(value, MAX_TEXT_LENGTH) : value
}

function describeIssue(issue: SchemaIssue): string {
  const path = pathOf(issue)
  return path.length === 0 ? issue.message : `${path.map(String).join('.')}: ${issue.message}`
}

function pathOf({ path = [] }: SchemaIssue): PropertyKey[] {
  return Array.from(path, step => (typeof step === 'object' ? step.key : step))
}
