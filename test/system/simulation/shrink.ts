import { applicationOf, simulate } from './applications.js'
import type { Scenario } from './run.js'

type Path = readonly (string | number)[]

/** Removes parts of a scenario for as long as it still raises an alarm whose name starts with `alarm`. */
export async function shrink(scenario: Scenario, alarm: string): Promise<Scenario> {
  const application = applicationOf(scenario.application)
  const required = new Set(['application', 'seed', ...application.required])

  async function stillFails(candidate: Scenario): Promise<boolean> {
    if (application.isValid?.(candidate) === false) return false
    const { alarms } = await simulate(candidate, { stopAt: alarm })
    return [...alarms.keys()].some(name => name.startsWith(alarm))
  }

  // Whole items go first, because each takes many properties with it. They get a second chance at the end.
  let smallest = scenario
  for (const kind of ['number', 'string', 'number']) {
    for (const path of pathsIn(smallest)) {
      const last = path.at(-1)!
      if (typeof last !== kind || required.has(last as string)) continue
      const candidate = without(smallest, path)
      if (await stillFails(candidate)) smallest = candidate
    }
  }
  return smallest
}

/** Lists later items before earlier ones and children before parents, so that a removal keeps the other paths valid. */
function pathsIn(value: unknown): Path[] {
  if (typeof value !== 'object' || value === null) return []
  const children: [string | number, unknown][] = Array.isArray(value) ? [...value.entries()] : Object.entries(value)
  return children.reverse().flatMap(([key, child]) => [...pathsIn(child).map(path => [key, ...path]), [key]])
}

function without(scenario: Scenario, path: Path): Scenario {
  const copy = structuredClone(scenario)
  const parent = path.slice(0, -1).reduce<object>((value, key) => Reflect.get(value, key), copy)
  if (Array.isArray(parent)) parent.splice(path.at(-1) as number, 1)
  else Reflect.deleteProperty(parent, path.at(-1)!)
  return copy
}
