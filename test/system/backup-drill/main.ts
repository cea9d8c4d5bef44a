// The drill's child process. Its argument is the number of seeds.
import { drill } from './simulated.js'

// The timers of a log do not keep its process alive.
setInterval(() => undefined, 1000)
for (let seed = 1; seed <= Number(process.argv[2]); seed++) {
  console.log(`seed ${seed}`)
  await drill(seed)
}
process.exit(0)
