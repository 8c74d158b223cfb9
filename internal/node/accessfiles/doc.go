// Package accessfiles locates a node's password file and ACL rules file, and keeps users, rules and
// quotas identical on all nodes of a cluster. Package access interprets the files.
package accessfiles
