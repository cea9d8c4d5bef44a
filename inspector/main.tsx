import { render } from 'preact'
import { App } from './app.jsx'
import { findToken } from './token.js'
import './style.css'
import 'uplot/dist/uPlot.min.css'

void findToken().then(() => render(<App />, document.getElementById('app')!))
