// Package accessfiles locates the files with a node's users and rules, and keeps users, rules and
// quotas the same on all nodes of a cluster. What the files mean is for package access.
package accessfiles
