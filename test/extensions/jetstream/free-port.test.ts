import { expect, test, vi } from 'vitest'

const random = vi.hoisted(() => ({ next: 0 }))
vi.mock('node:crypto', async original => ({
  ...(await original<typeof import('node:crypto')>()),
  randomInt: (min: number) => min + random.next++,
}))

/** A fresh copy of the module shares no memory with an earlier one, like another worker or another run. */
async function portsOfNewRun(): Promise<number[]> {
  vi.resetModules()
  random.next = 0
  const { freePort } = await import('../../helpers/jetstream/server.js')
  return Promise.all(Array.from({ length: 5 }, freePort))
}

test('freePort() gives two runs different ports, although they try the same ones and no server has bound them', async () => {
  const ports = [...(await portsOfNewRun()), ...(await portsOfNewRun())]
  expect(new Set(ports).size).toBe(10)
})
