// Package cluster tests clusters of real nodes, each in its own process on a loopback address. The
// tests kill and pause nodes under load, and compare the acknowledgements that publishers received
// with the messages that consumers received.
package cluster
