// Package release builds releases with `make release` and installs them on minimal systems.
package release
