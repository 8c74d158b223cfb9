// Package admin serves HTTP to those who run a node: whether it lives and takes clients, its
// metrics, its queues, and profiles where they are turned on. It has a listener of its own; nothing
// of it is ever reachable where clients connect. docs/admin-api.md is its reference.
//
// Errors are JSON: {"error": "..."}. Requests are bounded in time, headers and body, and lists come
// in pages.
//
// Each subject has a file with its types, its endpoints and their answers, which are taken from the
// Parts of the node. What is of all nodes is asked of the others, where Answers replies.
package admin
