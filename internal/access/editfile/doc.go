// Package editfile changes password files atomically, under a lock that processes share.
package editfile
