//go:build !unix

package access

import "os"

// keepOwner does nothing: files have no owner here, or inherit it.
func keepOwner(*os.File, string) error { return nil }
