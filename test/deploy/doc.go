// Package deploy checks the files in the deploy directory against the binary: a node must accept
// every setting that they use.
package deploy
