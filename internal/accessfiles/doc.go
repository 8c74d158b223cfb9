// Package accessfiles knows which files have the users and the rules of a node, and has the nodes
// of a cluster keep the same users, rules and quotas. What the files mean is for package access.
package accessfiles
