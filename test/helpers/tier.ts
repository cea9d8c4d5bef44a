/** Set by `npm run soak -- all`. Tests that otherwise sample their rounds, bits or configurations then run all of them. */
export const IS_SOAK = process.env['WALRUS_SOAK'] === '1'
