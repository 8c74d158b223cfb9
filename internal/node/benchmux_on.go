//go:build benchmux

package node

// benchmarkBuild makes a listener named "benchmux" carry many clients on each socket, for
// tools/bench/population.
const benchmarkBuild = true
