// Package datadir manages a node's data directory (node.data_dir): its lock, its format version and
// its small metadata files. Contents lists the files in it.
//
// The files in log and state carry their own versions. The FORMAT file lets a binary determine
// whether it supports the directory before it reads anything else. A directory without FORMAT is
// new. If it has data nevertheless, a development build wrote it, and it is refused.
//
// Open, OpenReadOnly and BeginRestore all lock the directory, so only one process can use it at a
// time.
package datadir
