/** Set by `npm run soak -- all`. Tests that otherwise sample their rounds, bits or configurations then run all of them. */
export const IS_SOAK = process.env['WALRUS_SOAK'] === '1'

/** Set by `.ci/run --release`, and implied by the soak tier. The largest tables of the gate then run in full. */
export const IS_RELEASE = IS_SOAK || process.env['WALRUS_RELEASE'] === '1'
