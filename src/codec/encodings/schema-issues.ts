/* A schema can report an issue for every two bytes of a record, so the sender decides how many there are. */

/** As in Standard Schema. Each library adds fields of its own. */
export interface SchemaIssue {
  readonly message: string
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined
}

const MAX_ISSUES = 10

export function describeIssues(issues: readonly SchemaIssue[]): string {
  const described = Array.from(issues.slice(0, MAX_ISSUES), describeIssue)
  if (issues.length > described.length) described.push(`and ${issues.length - described.length} more`)
  return described.join('; ')
}

/** Copies the first issues without their nested objects, which can hold the parsed record, or all issues of a union. */
export function summarizeIssues(issues: readonly SchemaIssue[]): SchemaIssue[] {
  return Array.from(issues.slice(0, MAX_ISSUES), issue => {
    const primitives = Object.entries(issue).filter(([, value]) => Object(value) !== value)
    return { ...Object.fromEntries(primitives), message: issue.message, path: pathOf(issue) }
  })
}

function describeIssue(issue: SchemaIssue): string {
  const path = pathOf(issue)
  return path.length === 0 ? issue.message : `${path.map(String).join('.')}: ${issue.message}`
}

function pathOf({ path = [] }: SchemaIssue): PropertyKey[] {
  return Array.from(path, step => (typeof step === 'object' ? step.key : step))
}
