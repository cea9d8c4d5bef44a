import { render } from 'preact'
import { App } from './app.jsx'
import './style.css'
import 'uplot/dist/uPlot.min.css'

// The server has set a cookie, so keep the token out of the address bar and shared links.
const url = new URL(location.href)
if (url.searchParams.has('token')) {
  url.searchParams.delete('token')
  history.replaceState(null, '', url)
}
render(<App />, document.getElementById('app')!)
