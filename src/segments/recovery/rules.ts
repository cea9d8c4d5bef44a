/** What `openStore` does with the newest segment. The decision is pure, so tests can cover every input. */
export type TailDecision =
  /** Clean shutdown: keep appending to this segment. */
  | 'continue'
  /** Data that was durable is invalid or missing: fail with WAL_CORRUPT. */
  | 'corrupt'
  /** Written by a newer version: fail with WAL_UNSUPPORTED_VERSION. */
  | 'unsupported'
  /** Torn write with `recovery: 'strict'`: fail with WAL_CORRUPT, kind 'torn'. */
  | 'refuse-torn'
  /** No valid commits: replace it with a new segment that has the same predecessor. */
  | 'replace'
  /** Seal it, and copy the valid commits after the durable offset to a new segment. */
  | 'succeed'

export interface TailEvidence {
  /** The manifest records a clean shutdown, and its recovery point is exactly the end of the content. */
  closedAtEnd: boolean
  /** Valid commits cover everything that is known to have been durable. */
  durableIsIntact: boolean
  /** The segment has at least one valid commit. */
  hasCommits: boolean
  /** Nonzero bytes follow the last valid commit. */
  torn: boolean
  /** An intact record from a newer version follows the last valid commit. */
  unsupported: boolean
  strict: boolean
}

type Rule = { when: Partial<TailEvidence>; decision: TailDecision }

/** The first matching rule wins. The last two cover all remaining cases. */
export const TAIL_RULES: readonly Rule[] = [
  { when: { unsupported: true }, decision: 'unsupported' },
  { when: { durableIsIntact: false }, decision: 'corrupt' },
  { when: { closedAtEnd: true, torn: false }, decision: 'continue' },
  { when: { torn: true, strict: true }, decision: 'refuse-torn' },
  { when: { hasCommits: false }, decision: 'replace' },
  { when: { hasCommits: true }, decision: 'succeed' },
]

export function decideTail(evidence: TailEvidence): TailDecision {
  const rule = TAIL_RULES.find(({ when }) =>
    (Object.keys(when) as (keyof TailEvidence)[]).every(key => when[key] === evidence[key]),
  )
  if (rule === undefined) throw new Error(`No rule for ${JSON.stringify(evidence)}`)
  return rule.decision
}
