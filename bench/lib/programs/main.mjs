// Runs one stateful program to the end of its input, and prints the CPU time and peak memory of the whole process.
import { readFileSync } from 'node:fs'

const { program, variant, ...config } = JSON.parse(process.argv[2])
const variants = await import(`./${program}.mjs`)
await variants[variant](config)

const { user, system } = process.cpuUsage()
// The maxRSS of process.resourceUsage() starts at that of the parent.
const peakKiB = /VmHWM:\s*(\d+)/.exec(readFileSync('/proc/self/status', 'utf8'))[1]
console.log(JSON.stringify({ cpuMs: (user + system) / 1000, peakMiB: peakKiB / 1024 }))
