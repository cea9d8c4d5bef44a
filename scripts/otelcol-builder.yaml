# The smallest OpenTelemetry Collector that receives and forwards OTLP over HTTP, for the soak tier.
dist:
  name: otelcol
  output_path: otelcol-build
receivers:
  - gomod: go.opentelemetry.io/collector/receiver/otlpreceiver v0.165.0
exporters:
  - gomod: go.opentelemetry.io/collector/exporter/otlphttpexporter v0.165.0
