// Package editfile changes password and ACL files atomically, under a lock that processes share.
package editfile
