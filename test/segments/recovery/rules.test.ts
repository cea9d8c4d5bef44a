import { describe, expect, test } from 'vitest'
import { decideTail, TAIL_RULES, type TailDecision, type TailEvidence } from '../../../src/segments/recovery/rules.js'

const FACTS: readonly (keyof TailEvidence)[] = [
  'closedAtEnd',
  'durableIsIntact',
  'hasCommits',
  'torn',
  'unsupported',
  'strict',
]

/** Every combination of inputs. */
const everything: TailEvidence[] = Array.from(
  { length: 1 << FACTS.length },
  (_, bits) => Object.fromEntries(FACTS.map((fact, i) => [fact, (bits & (1 << i)) !== 0])) as unknown as TailEvidence,
)

const matching = (evidence: TailEvidence) =>
  TAIL_RULES.filter(({ when }) =>
    Object.entries(when).every(([fact, value]) => evidence[fact as keyof TailEvidence] === value),
  )

describe('the recovery decision table', () => {
  test('uses every input', () => {
    const named = new Set(TAIL_RULES.flatMap(({ when }) => Object.keys(when)))
    expect([...named].sort()).toEqual([...FACTS].sort())
  })

  test('covers every combination and applies the first matching rule', () => {
    for (const evidence of everything) expect(decideTail(evidence)).toBe(matching(evidence)[0]?.decision)
  })

  test('has no unreachable rule', () => {
    const reached = new Set(everything.map(evidence => matching(evidence)[0]))
    expect(reached.size).toBe(TAIL_RULES.length)
  })

  test('does not depend on property order', () => {
    for (const evidence of everything) {
      const copy = Object.fromEntries(Object.entries(evidence).reverse()) as unknown as TailEvidence
      expect(decideTail(copy)).toBe(decideTail(evidence))
    }
  })

  // The guarantees of docs/reference/durability.md, stated independently of the table.
  const guarantees: [string, (evidence: TailEvidence, decision: TailDecision) => boolean][] = [
    [
      'always rejects data from a newer version',
      ({ unsupported }, decision) => unsupported === (decision === 'unsupported'),
    ],
    [
      'never ignores corruption of durable data',
      ({ durableIsIntact, unsupported }, decision) => unsupported || durableIsIntact || decision === 'corrupt',
    ],
    [
      'reports corruption only for durable data',
      ({ durableIsIntact }, decision) => decision !== 'corrupt' || !durableIsIntact,
    ],
    [
      'reuses the segment only after a clean shutdown with no trailing bytes',
      ({ closedAtEnd, torn, durableIsIntact }, decision) =>
        decision !== 'continue' || (closedAtEnd && !torn && durableIsIntact),
    ],
    [
      'rejects a torn write only in strict mode',
      ({ strict, torn }, decision) => decision !== 'refuse-torn' || (strict && torn),
    ],
    [
      'never accepts a torn write in strict mode',
      ({ strict, torn }, decision) => !(strict && torn) || !['continue', 'replace', 'succeed'].includes(decision),
    ],
    [
      'replaces a segment only if it has no commits',
      ({ hasCommits }, decision) => decision !== 'replace' || !hasCommits,
    ],
    ['seals a segment only if it has commits', ({ hasCommits }, decision) => decision !== 'succeed' || hasCommits],
  ]
  test.each(guarantees)('%s', (_what, holds) => {
    for (const evidence of everything)
      expect([evidence, holds(evidence, decideTail(evidence))]).toEqual([evidence, true])
  })
})
