// Runs one import in a new process, as a nightly job does.
const { program, ...config } = JSON.parse(process.argv[2])
const { importPayments } = await import(`./${program}.mjs`)
console.log(await importPayments(config))
