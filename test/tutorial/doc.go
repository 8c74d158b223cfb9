// Package tutorial runs the commands and example programs in README.md and in the guides in docs
// verbatim and in order, and checks their output.
package tutorial
