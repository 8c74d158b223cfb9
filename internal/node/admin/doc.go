// Package admin serves the HTTP admin API: liveness and readiness checks, metrics, clients, queues,
// cluster management and, if enabled, profiles. It has its own listener and is never reachable
// through a client listener. The reference is docs/reference/admin-api.md.
//
// Errors are JSON objects of the form {"error": "..."}. Request duration, header size and body size
// are limited, and lists are paginated.
//
// Each resource has one file with its types, endpoints and handlers. Handlers read from
// NodeComponents. For cluster-wide data they send RPCs to the other nodes, which PeerRPCHandlers
// serves.
package admin
