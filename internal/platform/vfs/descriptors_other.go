//go:build !unix

package vfs

func maxDescriptors() int { return 0 }
