// Package admin serves HTTP for operators: health and readiness, metrics, clients, queues, the
// cluster, and profiles where they are turned on. It has a listener of its own; nothing of it is
// ever reachable where clients connect. docs/admin-api.md is its reference.
//
// Errors are JSON: {"error": "..."}. Requests are bounded in time, headers and body, and lists come
// in pages.
//
// Each subject has a file with its types, its endpoints and their answers, which are taken from the
// Parts of the node. What is of all nodes is asked of the others, where PeerRPCHandlers replies.
package admin
