import { fork, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'

/**
 * Pools the rounds of several processes per entrant. JIT and GC decisions last for the life of a process, so more
 * rounds in one process cannot average them out. The result has one value per entrant and round, or `skipped`.
 */
export async function measure(workload, entrants, settings) {
  const result = await measureOnce(workload, entrants, settings)
  if (result.skipped) return result
  for (let i = 1; i < settings.processes; i++) {
    const { samples } = await measureOnce(workload, i % 2 === 0 ? entrants : entrants.toReversed(), settings)
    for (const { label } of entrants) result.samples[label].push(...samples[label])
  }
  return result
}

/** Runs each entrant in its own process. Their rounds alternate, so that a change in load affects all of them. */
async function measureOnce(workload, entrants, { directory, rounds, scale, cpu }) {
  const { name, group, title, target, singleRound, warmUpMs, maxRounds = Infinity } = workload
  const unit = cpu && workload.unit.endsWith('/s') ? 'µs CPU' : workload.unit
  const temporary = mkdtempSync(join(directory, `${name}-`))
  const workers = entrants.map((entrant, i) =>
    startWorker(
      {
        ...entrant,
        name,
        unit,
        scale,
        directory: join(temporary, `${i}`),
        fixtures: join(directory, entrant.label),
      },
      workload.env?.(entrant.contender, temporary),
    ),
  )
  try {
    const skipped = (await Promise.all(workers.map(worker => worker.call('check')))).find(Boolean)
    if (skipped) return { name, group, skipped }
    await Promise.all(workers.map(worker => worker.call('setUp')))
    // Write back the fixtures now, not during the first fsync that is measured.
    spawnSync('sync')
    if (!singleRound && warmUpMs !== 0) for (const worker of workers) await worker.call('warmUp')
    const samples = Object.fromEntries(entrants.map(({ label }) => [label, []]))
    for (let round = 0; round < (singleRound ? 1 : Math.min(rounds, maxRounds)); round++) {
      for (const worker of round % 2 === 0 ? workers : workers.toReversed()) {
        samples[worker.label].push(await worker.call('round'))
      }
    }
    await Promise.all(workers.map(worker => worker.call('tearDown')))
    return { name, group, title, unit, target, samples }
  } finally {
    await Promise.all(workers.map(worker => worker.stop()))
    rmSync(temporary, { recursive: true, force: true, maxRetries: 5 })
  }
}

function startWorker(config, env) {
  const child = fork(new URL('worker.mjs', import.meta.url), [JSON.stringify(config)], {
    execArgv: ['--expose-gc'],
    env: { ...process.env, ...env },
  })
  const exited = once(child, 'exit').then(() => [])
  return {
    label: config.label,
    async call(command) {
      child.send(command)
      const [reply] = await Promise.race([once(child, 'message'), exited])
      if (reply === undefined) throw new Error(`${config.label} exited during ${command}`)
      return reply.value
    },
    stop() {
      if (child.connected) child.disconnect()
      return exited
    },
  }
}
