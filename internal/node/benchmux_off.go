//go:build !benchmux

package node

// benchmarkBuild is false, so the compiler omits the benchmark listener. See benchmux_on.go.
const benchmarkBuild = false
