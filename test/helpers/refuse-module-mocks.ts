import { vi } from 'vitest'

// Vitest cannot reach into the bundle of src/. A mock would silently have no effect, and the test would use the real module.
for (const name of ['mock', 'doMock', 'resetModules'] as const) {
  vi[name] = () => {
    throw new Error(
      `vi.${name}() does not affect the bundle of src/. Add this test file to UNBUNDLED in test/tiers.ts.`,
    )
  }
}
