// Package datadir manages a node's data directory (node.data_dir): its lock, its format version and
// its small metadata files. Contents lists the files in it.
//
// The files in log and state carry their own versions. The FORMAT file lets a binary determine
// whether it supports the directory before it reads anything else. A directory without FORMAT is
// either new or predates that file, and is read as format 1.
//
// Open, OpenReadOnly and BeginRestore all lock the directory, so only one process can use it at a
// time.
package datadir
