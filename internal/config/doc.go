// Package config defines every setting of a node in one struct, Config. Its field comments are the
// user documentation: the configuration reference (referencedoc.go) and the commented YAML output
// (print.go) are generated from them, and a test fails if the reference is out of date.
//
// Settings are read from these sources, each overriding the previous ones: the defaults, a YAML
// file, the environment (MILLRACE_SECTION__KEY, or MILLRACE_SECTION__KEY_FILE for a secret), and
// flags. Validation is strict. An unknown key, a wrong type or an out-of-range value is an error
// that names its location and the accepted values. All errors are reported at once.
//
// Durations are written as 10s, 5m, 12h or 7d, and sizes as 512, 64KiB or 1MiB.
package config
