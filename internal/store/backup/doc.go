// Package backup reads and writes backup archives. An archive is a zstd-compressed tar stream that
// includes its own checksums:
//
//	MANIFEST.json   metadata, and the name and size of every following file, in order
//	the files       FORMAT, log/..., state/..., users, rules.yaml: a crash-consistent
//	                copy of the data directory
//	SHA256SUMS      checksums of all preceding files, in the format of sha256sum
//
// Read rejects a truncated archive because it lacks SHA256SUMS, and a modified archive because its
// checksums do not match. Even with valid checksums, Read rejects any entry that is not a regular
// file in a known location of the data directory, so an archive cannot write outside the target
// directory.
//
// Standard tools can read an archive: zstd -dc FILE | tar x, then sha256sum -c SHA256SUMS.
package backup
