// Package backup is the file format of a backup: a tar stream, compressed with zstd, that needs
// nothing but itself to be judged.
//
//	MANIFEST.json   what it is of, and the name and length of every file that follows, in order
//	the files       FORMAT, log/..., state/..., users, rules.yaml: the folder of a node as a
//	                power cut would have left it
//	SHA256SUMS      the checksum of everything before, as sha256sum prints them
//
// What is cut short lacks the last file, what was changed has another checksum, and both are
// refused. A name that is not a plain file of the folders that a node has is refused as well,
// whatever the checksums say: what is read never leaves the folder it is written to.
//
// The tools of every system read it too: zstd -dc FILE | tar x, then sha256sum -c SHA256SUMS.
package backup
