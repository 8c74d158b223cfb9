//go:build !unix

package editfile

import "os"

// keepOwner does nothing: on this platform, files have no owner or inherit it.
func keepOwner(*os.File, string) error { return nil }
