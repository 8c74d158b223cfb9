//go:build nextlevel

package feature

// testLevels is 1 with the build tag nextlevel. Such a build stands in for the next release in
// tests of feature levels and rolling upgrades. Its additional level enables nothing.
const testLevels = 1
