// Package proxies runs the proxies described in docs/high-availability/load-balancers.md between
// clients and a node, using the configuration files from that page.
package proxies
