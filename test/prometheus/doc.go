// Package prometheus tests the Prometheus and Grafana files in deploy/grafana against a node. A
// real Prometheus server must answer every dashboard query from scraped data, and the alert rules
// must fire as expected.
package prometheus
