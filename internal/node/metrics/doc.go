// Package metrics defines the node's metrics and exposes them in the Prometheus format. The broker
// keeps its own counters, and this package reads them into a Sample at each scrape, so it adds no
// cost to the message path.
//
// No metric has a client, user or topic label, because clients would then control the cardinality.
// The set of metrics is stable. docs/reference/metrics.md is generated from Sample.
package metrics
