package sessionstore

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// contentsVersion is the version of the stream that transfers a shard's snapshot to another
// replica:
//
//	version u8 = 1 | records: key length uvarint, key, value length uvarint, value
//	| 0 u8 | CRC-32C of all preceding bytes, u32
//
// The records are the shard's keys in ascending order, without the leading shard number. The first
// key is therefore 'A' (kindApplied), whose value contains the log index of the snapshot.
const contentsVersion = 1

// errContents is returned by Import for a corrupt or truncated stream.
var errContents = errors.New("session store: the shard snapshot is corrupt or truncated")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Export returns a stream with a snapshot of a shard, which includes at least the log entries up to
// Durable(shard). Reading uses a few KiB of memory regardless of the shard's size, and does not
// block other operations. Tables that are compacted in the meantime stay on disk until Close. Read
// returns Pebble's error if it finds a corrupt block. The stream is not safe for concurrent use.
func (s *Store) Export(shard int) (io.ReadCloser, error) {
	now := s.db.NewSnapshot()
	it, err := now.NewIter(&pebble.IterOptions{LowerBound: []byte{byte(shard)}, UpperBound: []byte{byte(shard + 1)}})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("session store: failed to export shard %d: %w", shard, err), now.Close())
	}
	e := &snapshotExport{snapshot: now, it: it, sum: crc32.New(castagnoli)}
	e.put([]byte{contentsVersion})
	e.more = it.First()
	return e, nil
}

// snapshotExport streams the contents of a shard, for a replica that needs a snapshot.
type snapshotExport struct {
	snapshot *pebble.Snapshot
	it       *pebble.Iterator
	sum      hash.Hash32
	head     []byte // unread bytes that precede value
	// value is the unread part of the current record's value. It may point into the iterator's
	// memory.
	value []byte
	buf   []byte // reusable buffer for head
	more  bool   // the iterator is at a record that has not been read yet
	ended bool   // the stream's trailer has been placed in head
}

// put makes b the next bytes to be read and adds them to the checksum.
func (e *snapshotExport) put(b []byte) {
	e.sum.Write(b)
	e.head = b
}

// Read implements io.Reader.
func (e *snapshotExport) Read(p []byte) (n int, err error) {
	for n < len(p) {
		switch {
		case len(e.head) > 0:
			k := copy(p[n:], e.head)
			e.head, n = e.head[k:], n+k
		case len(e.value) > 0:
			k := copy(p[n:], e.value)
			e.value, n = e.value[k:], n+k
			if len(e.value) == 0 {
				e.more = e.it.Next()
			}
		case e.ended:
			if n > 0 {
				return n, nil
			}
			return 0, io.EOF
		default:
			if err := e.nextRecord(); err != nil {
				return n, err
			}
		}
	}
	return n, nil
}

// nextRecord prepares the next record for reading, or the trailer if no records remain.
func (e *snapshotExport) nextRecord() error {
	if !e.more {
		if err := e.it.Error(); err != nil {
			return fmt.Errorf("session store: %w", err)
		}
		e.put([]byte{0})
		e.head = binary.BigEndian.AppendUint32(e.head, e.sum.Sum32())
		e.ended = true
		return nil
	}
	v, err := e.it.ValueAndErr()
	if blob, ok := blobOf(v); ok && e.it.Key()[1] == kindMessage {
		v, err = readBlob(e.snapshot, blob)
	}
	if err != nil {
		return fmt.Errorf("session store: %w", err)
	}
	e.buf = wire.AppendBytes(e.buf[:0], e.it.Key()[1:])
	e.buf = binary.AppendUvarint(e.buf, uint64(len(v)))
	e.put(e.buf)
	e.sum.Write(v)
	e.value = v
	if len(v) == 0 {
		e.more = e.it.Next()
	}
	return nil
}

// Close implements io.Closer.
func (e *snapshotExport) Close() error { return errors.Join(e.it.Close(), e.snapshot.Close()) }

// importPrefix is the file name prefix of the temporary tables that Import writes to the store's
// directory. Pebble ignores these files.
const importPrefix = "import-"

// importTable is the size in bytes at which Import starts a new table.
const importTable = 16 << 20

// Import replaces the state of a shard with a snapshot from Export, possibly made on another node,
// and blocks until the new state is on disk. The replacement is atomic: after an error or a crash,
// the shard has its previous state. A snapshot that is not newer than the shard's state is ignored.
//
// The shard's log may be applied concurrently. Import holds no lock while it reads the stream,
// because the stream can come from a peer connection that stalls for a minute. Import must return
// before Close is called.
func (s *Store) Import(shard int, from io.Reader) error {
	return s.importShard(&snapshotImport{store: s, shard: byte(shard)}, from)
}

// Replace is like Import, but also accepts a snapshot that is older or belongs to another log. The
// shard's log must not be applied concurrently.
func (s *Store) Replace(shard int, from io.Reader) error {
	if err := s.WriteShard(shard); err != nil {
		return err
	}
	return s.importShard(&snapshotImport{store: s, shard: byte(shard), isForced: true}, from)
}

func (s *Store) importShard(w *snapshotImport, from io.Reader) error {
	if err := s.Err(); err != nil {
		return err
	}
	err := s.writeFailure.errOf(flushes) // the import would take the space that the flush needs
	if err == nil && s.isDiskFull.Load() {
		err = w.openBase()
	}
	if err == nil {
		err = w.read(bufio.NewReaderSize(from, 64<<10))
	}
	if w.base != nil {
		err = errors.Join(err, w.base.Close())
	}
	if err == nil {
		err = w.ingest()
	}
	w.remove()
	if err != nil {
		return fmt.Errorf("session store: failed to import a snapshot of shard %d: %w", w.shard, err)
	}
	return nil
}

// snapshotImport writes a snapshot stream to temporary tables, which Pebble then ingests.
type snapshotImport struct {
	store *Store
	shard byte
	index uint64 // log index of the snapshot

	isForced bool // see Store.Replace

	sum   hash.Hash32
	key   []byte // key of the previous record
	value []byte
	names []string
	table *sstable.Writer // table being written, or nil
	size  int             // bytes of keys and values in table

	// base, if it is not nil, reads the shard as of the log entry at baseIndex. The tables then
	// hold only the differences from that state, because a full disk has no room for a second copy.
	base      *pebble.Iterator
	baseIndex uint64
}

// openBase makes the import write only the differences from the current state.
func (i *snapshotImport) openBase() (err error) {
	s := i.store
	if err := s.WriteShard(int(i.shard)); err != nil {
		return err
	}
	s.write.lock()
	defer s.write.unlock()
	i.baseIndex = s.machines[i.shard].written
	if i.base, err = s.db.NewIter(&pebble.IterOptions{LowerBound: []byte{i.shard}, UpperBound: []byte{i.shard + 1}}); err == nil {
		i.base.First()
	}
	return err
}

// deleteBaseBefore deletes the records of the base up to a key, or all that are left if key is nil.
func (i *snapshotImport) deleteBaseBefore(key []byte) error {
	for ; i.base.Valid() && (key == nil || bytes.Compare(i.base.Key(), key) < 0); i.base.Next() {
		absent := i.base.Key()
		if err := i.write(len(absent), func() error { return i.table.Delete(absent) }); err != nil {
			return err
		}
	}
	return i.base.Error()
}

// set adds a record to the tables, unless the base has it.
func (i *snapshotImport) set(key, value []byte) error {
	replaces := false
	if i.base != nil {
		if err := i.deleteBaseBefore(key); err != nil {
			return err
		}
		if replaces = i.base.Valid() && bytes.Equal(i.base.Key(), key); replaces {
			old, err := i.base.ValueAndErr()
			isSame := bytes.Equal(old, value)
			if i.base.Next(); err != nil || isSame {
				return err
			}
		}
	}
	return i.write(len(key)+len(value), func() error {
		// Delete the old value explicitly. Machine.removeOnce uses SingleDelete, which is correct
		// only for a key that was set once.
		if replaces {
			if err := i.table.DeleteRange(key, append(key[:len(key):len(key)], 0)); err != nil {
				return err
			}
		}
		return i.table.Set(key, value)
	})
}

// read validates the whole stream and writes its records to tables.
func (i *snapshotImport) read(from *bufio.Reader) error {
	i.sum = crc32.New(castagnoli)
	b := &checksumReader{Reader: from, sum: i.sum}
	if v, err := b.ReadByte(); err != nil || v != contentsVersion {
		return errors.Join(errContents, err)
	}
	for {
		again, err := i.readRecord(b)
		if err != nil {
			return errors.Join(errContents, err)
		}
		if !again {
			break
		}
	}
	sum := i.sum.Sum32()
	var end [4]byte
	if _, err := io.ReadFull(b, end[:]); err != nil || binary.BigEndian.Uint32(end[:]) != sum {
		return errors.Join(errContents, err)
	}
	if _, err := from.ReadByte(); !errors.Is(err, io.EOF) {
		return errors.Join(errContents, err)
	}
	// An empty shard has no keys.
	if i.isForced && i.key == nil && i.store.Durable(int(i.shard)) > 0 {
		if err := i.set(keyOf(int(i.shard), kindApplied), make([]byte, 16)); err != nil {
			return err
		}
	}
	if i.base != nil {
		if err := i.deleteBaseBefore(nil); err != nil {
			return err
		}
	}
	return i.endTable()
}

// readRecord copies one record from the stream to the tables. It returns false if there are no more
// records.
func (i *snapshotImport) readRecord(b *checksumReader) (again bool, err error) {
	n, err := binary.ReadUvarint(b)
	if err != nil || n == 0 {
		return false, err
	}
	if n > 2*filterLimit {
		return false, errContents
	}
	key := make([]byte, 1, 1+n)
	key[0] = i.shard
	if key, err = b.appendN(key, n); err != nil {
		return false, err
	}
	if bytes.Compare(key, i.key) <= 0 {
		return false, errContents
	}
	if n, err = binary.ReadUvarint(b); err != nil {
		return false, err
	}
	if i.value, err = b.appendN(i.value[:0], n); err != nil {
		return false, err
	}
	if i.key == nil {
		if len(key) != 2 || key[1] != kindApplied || len(i.value) != 16 {
			return false, errContents
		}
		i.index = binary.BigEndian.Uint64(i.value)
	}
	i.key = key
	return true, i.set(key, i.value)
}

// write calls add, which adds about size bytes to the current table.
func (i *snapshotImport) write(size int, add func() error) error {
	s := i.store
	if i.table == nil {
		name := s.fs.PathJoin(s.dir, fmt.Sprint(importPrefix, s.imported.Add(1)))
		f, err := s.fs.Create(name, "state-import")
		if err != nil {
			return err
		}
		i.names = append(i.names, name)
		i.table = sstable.NewWriter(objstorageprovider.NewFileWritable(f), sstable.WriterOptions{
			Comparer: pebble.DefaultComparer, MergerName: pebble.DefaultMerger.Name, TableFormat: s.db.TableFormat(),
		})
	}
	i.size += size
	if err := add(); err != nil {
		return err
	}
	if i.size >= importTable {
		return i.endTable()
	}
	return nil
}

// endTable finishes the current table, if there is one.
func (i *snapshotImport) endTable() error {
	if i.table == nil {
		return nil
	}
	t := i.table
	i.table, i.size = nil, 0
	return t.Close() // Close also syncs the file
}

// ingest atomically replaces the shard's keys with the imported tables, unless the shard is already
// at or past the snapshot's index.
func (i *snapshotImport) ingest() error {
	s := i.store
	s.flush.lock()
	defer s.flush.unlock()
	s.write.lock()
	defer s.write.unlock()
	m := s.machines[i.shard]
	if err := s.Err(); err != nil || i.index <= m.written && (!i.isForced || len(i.names) == 0) {
		return err
	}
	span := pebble.KeyRange{Start: []byte{i.shard}, End: []byte{i.shard + 1}}
	var err error
	switch {
	case i.base == nil:
		_, err = s.db.IngestAndExcise(context.Background(), i.names, nil, nil, span)
	case m.written != i.baseIndex:
		err = errors.New("the shard has changed during the transfer")
	default:
		err = s.db.Ingest(context.Background(), i.names)
	}
	if err != nil {
		return err
	}
	// If the imported tables overlap the memtable, Pebble records the ingestion only in its own
	// write-ahead log. This store disables that log, so a flush is needed to make the ingestion
	// durable.
	if err := s.db.Flush(); err != nil {
		return err
	}
	for _, blob := range m.blobs {
		s.blobs.release(blob)
	}
	if err := m.load(); err != nil {
		s.fail(err) // the machine's reference counts are no longer reliable
		return err
	}
	if i.isForced {
		m.applied.Lock()
		m.index, m.applied.index = m.written, m.written
		m.applied.Unlock()
	}
	s.flushed[i.shard].Store(m.written)
	return nil
}

// remove deletes the temporary tables that Pebble has not ingested.
func (i *snapshotImport) remove() {
	if i.table != nil {
		_ = i.table.Close() // the table is being discarded
	}
	for _, name := range i.names {
		// Ignore the error. Usually the file no longer exists, because Pebble has moved it. Any
		// file that remains is deleted at the next startup.
		_ = i.store.fs.Remove(name)
	}
}

// removeImports deletes the temporary tables left by interrupted imports.
func removeImports(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if strings.HasPrefix(name, importPrefix) {
			if err := fs.Remove(fs.PathJoin(dir, name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// checksumReader adds the bytes read through ReadByte and appendN to a checksum.
type checksumReader struct {
	*bufio.Reader
	sum hash.Hash32
	one [1]byte
}

// ReadByte implements io.ByteReader.
func (r *checksumReader) ReadByte() (byte, error) {
	b, err := r.Reader.ReadByte()
	if err == nil {
		r.one[0] = b
		r.sum.Write(r.one[:])
	}
	return b, err
}

// appendN reads n bytes and appends them to dst. It grows dst in steps, so that a corrupt length
// cannot cause a huge allocation.
func (r *checksumReader) appendN(dst []byte, n uint64) ([]byte, error) {
	for n > 0 {
		at, k := len(dst), min(n, 64<<10)
		dst = append(dst, make([]byte, k)...)
		if _, err := io.ReadFull(r.Reader, dst[at:]); err != nil {
			return nil, err
		}
		r.sum.Write(dst[at:])
		n -= k
	}
	return dst, nil
}
