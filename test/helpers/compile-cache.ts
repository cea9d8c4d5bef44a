import module from 'node:module'
import { afterAll } from 'vitest'

// The workers share V8's compiled code through this variable. The programs that a test starts run without it, as for a user.
delete process.env['NODE_COMPILE_CACHE']

// Node.js writes the cache at exit, but Vitest kills its workers. Node.js 20 has no such cache.
afterAll(() => (module as { flushCompileCache?: () => void }).flushCompileCache?.())
