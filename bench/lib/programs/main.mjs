// Runs one program to the end of its input, and prints the CPU time of the whole process.
const { program, variant, ...config } = JSON.parse(process.argv[2])
const variants = await import(`./${program}.mjs`)
await variants[variant](config)

const { user, system } = process.cpuUsage()
console.log(JSON.stringify({ cpuMs: (user + system) / 1000 }))
