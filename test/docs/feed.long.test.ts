// Runs the server of the guide to feeds in a process.
import { expect, it } from 'vitest'
import { startProgram } from '../helpers/program.js'
import { sample, writeProgram } from '../helpers/samples/programs.js'
import { replace } from './request-server.js'

const PRINT_PORT = "0, '127.0.0.1', () => console.log(server.address().port)"
const APPEND_ON_INPUT = "process.stdin.once('data', () => wal.append('hello').then(() => process.stdin.destroy()))"

it('sends a new entry, and stops at SIGTERM although a feed is open', async () => {
  const code = replace(sample('guides/feeds.md', 'createServer('), "8080, '127.0.0.1'", PRINT_PORT)
  const program = startProgram(writeProgram(code + APPEND_ON_INPUT), 'main.mjs')
  await expect.poll(() => program.stdout, { timeout: 60_000 }).toMatch(/^\d+\n/)

  const response = await fetch(`http://127.0.0.1:${program.stdout.trim()}`)
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader()
  let received = ''
  async function readUntil(text: string): Promise<void> {
    while (!received.includes(text)) {
      const { done, value } = await reader.read()
      expect(done).toBe(false)
      received += value
    }
  }

  await readUntil('event: position')
  program.child.stdin.write('append')
  await readUntil('"data":"hello"')

  program.child.kill('SIGTERM')
  expect(await program.ended).toBe(0)
})
