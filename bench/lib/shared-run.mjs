import * as fs from 'node:fs'
import { join } from 'node:path'

/**
 * A contender that reports one of the figures that `run` returns. One run gives every figure, so a row takes over what
 * an earlier row with the same `id` has left for it.
 */
export const figureOf = (id, figure, run) => async context => {
  const saved = await context.fixture(id, () => {})
  let round = 0
  return async () => {
    const pathOf = name => join(saved, `${name}-${round}`)
    round++
    if (!fs.existsSync(pathOf(figure))) {
      for (const [name, value] of Object.entries(await run(context))) fs.writeFileSync(pathOf(name), `${value}`)
    }
    const value = Number(fs.readFileSync(pathOf(figure), 'utf8'))
    fs.rmSync(pathOf(figure))
    return value
  }
}
