//go:build !nextlevel

package feature

// testLevels is the number of levels that this build supports in addition to the real ones.
const testLevels = 0
