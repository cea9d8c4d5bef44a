export const PRODUCTS = 50
/** The customer whose orders a worker looks up. */
export const CUSTOMER = 'c7'

/** Half of all orders are for product 0. */
export const order = id => ({
  id,
  customer: `c${id % 5003}`,
  product: id % 2 ? 0 : 1 + ((id / 2) % (PRODUCTS - 1)),
  cents: 500 + (id % 977),
  address: `${id % 999} Example Street, Sampletown`,
})
