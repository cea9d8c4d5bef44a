import fc from 'fast-check'

/** A fixed default seed makes failures reproducible. */
fc.configureGlobal({ seed: Number(process.env['FAST_CHECK_SEED'] ?? 20261122) })

export default fc
