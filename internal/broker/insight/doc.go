// Package insight keeps the bounded records with which operators diagnose a broker: refusals and
// drops by client, traces, and the busiest clients and topics.
//
// It knows nothing of connections or sessions. The broker reports events as plain values; see
// observe.go there. Each type has its own mutexes, which are acquired after all of the broker's.
package insight
