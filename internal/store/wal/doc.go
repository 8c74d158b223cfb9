// Package wal implements a node's write-ahead log. All Raft groups share one log on one disk, so a
// single fdatasync serves all concurrent appends. The log is also the permanent store for entries:
// they are read from it directly and are not copied to a second store.
//
// # Terms
//
//   - The log is stored in files called segments. Hot segments form an ordered sequence, called the
//     chain. New records are appended at the end of the chain, and recovery replays the chain.
//   - Cold segments hold long-lived entries and snapshots that were moved out of the chain.
//   - A segment's epoch is a unique number that is assigned each time a segment file is used or
//     reused.
//   - A group's base is its compaction point. Entries up to the base are no longer needed.
//   - A group's horizon identifies the cold segments that predate the group's last reset or
//     removal. The group's entries in those segments are obsolete.
//
// # Components
//
//   - Log.Append accepts a GroupUpdate for one group: entries, hard state, base and snapshot. A
//     SyncWaiter is notified when the update is on disk. The writer (writer.go) batches concurrent
//     updates into one write and one sync. If nothing depends on an update being on disk, its sync
//     can be deferred to a later batch (deferredsync.go).
//   - Segment files are preallocated and reused (preallocate.go), and their size grows with the
//     load (segmentsize.go) and shrinks when the load falls (shrink.go). Every record carries its
//     segment's epoch, so data from an earlier use is never mistaken for current data.
//   - The in-memory index (group.go) takes 4 bytes per entry. Log.Read uses it to read ranges of
//     entries, and verifies each checksum.
//   - The reclaimer (reclaim.go, coldsegments.go) frees the oldest segments. Data that a slow group
//     still needs is first moved to cold segments. Otherwise the slow group would keep whole
//     segments on disk, including the obsolete data of other groups.
//     Log.FreeDead (usage.go) does so without further writes, and with tighter limits.
//   - One group may have a quota (quota.go), which limits the disk space used on its behalf.
//   - Recovery (recover.go, open.go) reads the index file of each full segment (segmentindex.go),
//     scans the other segments, and verifies everything it reads. It truncates an interrupted
//     write, and reports any other damage as an error with the file and offset. Check does the same
//     without using index files and without writing.
//   - Log.Scrub (scrub.go) looks for damage in an open log. Damaged entries can be rewritten from a
//     copy, and a segment with any other damage is replaced (damage.go).
//   - An Erasure (erase.go) removes parts of one group's entries from all files.
//   - A BackupImage (backupimage.go) is a point-in-time view of the log. It prevents segments from
//     being reused while a backup copies them.
//
// docs/internals/format-wal.md describes the on-disk format.
//
// # Crash safety
//
// The disk is assumed to preserve all data covered by a successful sync. Unsynced data may be
// preserved or lost, in any order, and torn at any point.
//
// Batches. A batch is written only after the previous batch is on disk. If the write is
// interrupted, the first missing or torn record fails its checksum, and the rest of the batch is
// dropped even if it is intact. None of it was acknowledged. If a later batch follows a bad record,
// that record must have been synced before it was damaged, so the log is corrupt (scan.go).
// Recovery starts a new segment rather than append to an old one, because a leftover record after
// the truncation point could start exactly where a new record ends, and would then look valid. On a
// full disk it zeroes the rest of the old segment instead.
//
// Segment ends. The End record and all records before it are synced before the first write to the
// next segment. So any bad record in a segment that has a successor is corruption. The End record
// holds the successor's epoch, and the successor's header holds its predecessor's epoch, so a
// missing file is detected.
//
// Headers. A header is written and synced before the segment is used. A segment has two header
// slots. The new header goes into the slot that does not hold the current one, so an interrupted
// write leaves the segment in its previous state: free or still valid.
//
// Snapshots. The chunks are written first, then the record that completes the snapshot, and then
// the base that depends on the snapshot. An incomplete snapshot is ignored.
//
// Bases and resets. Each is a single record, and so takes effect atomically.
//
// Reclaiming. First the live data of the old segment is copied, and the copies are synced. Then the
// metadata records that exist only in the old segment are appended again, followed by a record that
// moves the start of the chain to the next segment. Once that record is on disk, the old segment is
// free. Until then, recovery replays the old segment and finds identical copies. Only entries that
// are committed according to a synced hard state move to cold segments, because they never change.
// Uncommitted entries are appended again as carry records. Unlike an ordinary entry, a carry record
// does not replace later entries, so nothing is lost if only some of the carry records reach the
// disk.
//
// Removals and resets. Both leave obsolete entries in cold segments. The removal or reset record
// holds the highest epoch that a cold segment could have when the record was written. Recovery
// ignores the group's entries in cold segments up to that epoch.
//
// File names. A segment's file name has no meaning. After a file is created or removed, the
// directory is synced before any other step depends on the change. The FORMAT file is created last,
// so a directory that has FORMAT but no segments has lost its segment files.
//
// crash_test.go simulates a power loss at every write, sync and directory change of random
// workloads, and compares the recovered log with a model. To verify that the test detects errors,
// it is also run against deliberately planted bugs.
//
// # Errors
//
// A failed write or sync stops the log permanently. The kernel may have dropped the dirty pages, so
// a retry could succeed without writing them. Reads continue to work.
//
// A full disk is not an error. Full reports it in advance (see Options.Reserve), appends of entries
// block while there is no space, and updates that free space still succeed.
//
// # Rejected
//
//   - One file per group: every group with pending writes needs its own sync.
//   - Copying entries to a separate store and discarding the log: all data is written twice, and is
//     read from a copy that was not verified.
//   - Full-size segments from the start: an empty node would write 135 MB.
package wal
