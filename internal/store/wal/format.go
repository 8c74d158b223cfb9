package wal

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
)

// Segment file format; see also docs/internals/format-wal.md. All integers are little endian.
//
//	0         1024      4096                                          size
//	+---------+---------+--------+--------+-----+--------+-----+--------+
//	| slot 0  | slot 1  | record | record | ... | record | End | old... |
//	+---------+---------+--------+--------+-----+--------+-----+--------+
//
// A slot holds a header and, at offset 512, an optional stamp that marks the segment as cold. The
// valid header with the higher epoch is the current one. When the segment is reused, the new header
// goes into the slot that does not hold the current header, so an interrupted write leaves the
// current header intact.
//
// Record, aligned to 8 bytes:
//
//	0      4      8       12      14     15    16      24     32      40
//	+------+------+-------+-------+------+-----+-------+------+-------+---------+-----+
//	| crc  | len  | epoch | batch | kind | tag | group | term | index | payload | pad |
//	+------+------+-------+-------+------+-----+-------+------+-------+---------+-----+
//
// crc is the CRC32C of the log's salt and the bytes from len to the end of the payload. epoch is
// the low 32 bits of the segment's epoch. Segments are reused without being cleared, and the epoch
// identifies records left over from an earlier use. The batch field is a counter of the writes to
// the segment. The first record of each write has the firstOfBatch bit set in kind.
const (
	recordHeader = 40
	headerPage   = 4096 // offset of the first record
	slotSize     = 1024
	stampAt      = 512 // offset of the cold marker (stamp) within a header slot
	align        = 8

	formatVersion = 1

	headerMagic = "MRWALSEG"
	stampMagic  = "MRCOLDSG"

	headerLen = 60
	stampLen  = 20
)

// recordKind is the type of a record. The values are part of the on-disk format.
type recordKind byte

const (
	kindEntry recordKind = 1 // log entry; tag is defined by the caller
	kindState recordKind = 2 // hard state: term, index = commit, payload = vote
	kindBase  recordKind = 3 // compaction point: drops entries up to index; resetTag drops all
	kindChunk recordKind = 4 // chunk of the snapshot at index; term = chunk number
	// kindSnapshot completes a snapshot. The record's index field holds the snapshot's log index,
	// its term field holds the number of chunks, and its payload holds the snapshot's length.
	kindSnapshot recordKind = 5
	// kindRemove removes the Raft group. The record's term field holds the highest epoch that a
	// cold segment could have at the time of the removal.
	kindRemove recordKind = 6
	// kindHorizon stores a Raft group's two staleSegmentHorizon values. The index and term fields
	// hold the horizon for entries, and the payload holds the horizon for snapshots.
	kindHorizon recordKind = 7
	kindOldest  recordKind = 8 // index = epoch of the oldest hot segment that recovery needs
	kindEnd     recordKind = 9 // last record of a segment
	// kindCarry is a copy of an uncommitted entry from an older segment. Unlike kindEntry, it does
	// not replace later entries.
	kindCarry    recordKind = 10
	kindLast                = kindCarry
	firstOfBatch            = 0x80
	resetTag                = 1
	chunkSize               = 1 << 20
	voteSize                = 8
	stateSize               = recordHeader + voteSize
	endSize                 = recordHeader
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// saltOf derives from a log's salt the initial CRC value for all its records. MQTT clients do not
// know the salt, so they cannot craft a message payload that looks like a valid record.
func saltOf(salt uint64) uint32 {
	var b [8]byte
	binary.LittleEndian.PutUint64(b[:], salt)
	return crc32.Update(0, castagnoli, b[:])
}

// record is a decoded record. payload aliases the buffer it was decoded from.
type record struct {
	kind    recordKind
	tag     byte
	first   bool // whether this is the first record of its batch
	batch   uint16
	epoch   uint32
	group   uint64
	term    uint64
	index   uint64
	size    int // payload length in bytes
	payload []byte
}

// hasData reports whether the payload is entry or snapshot data, which index files omit.
func (r *record) hasData() bool { return r.isEntry() || r.kind == kindChunk }

func (r *record) isEntry() bool { return r.kind == kindEntry || r.kind == kindCarry }

// padded returns the on-disk size of a record with an n-byte payload, including header and padding.
func padded(n int) int { return (recordHeader + n + align - 1) &^ (align - 1) }

// appendRecord appends the encoded record, padding included.
func appendRecord(b []byte, salt uint32, r *record) []byte {
	at := len(b)
	k := byte(r.kind)
	if r.first {
		k |= firstOfBatch
	}
	b = append(b, 0, 0, 0, 0)
	b = binary.LittleEndian.AppendUint32(b, uint32(len(r.payload)))
	b = binary.LittleEndian.AppendUint32(b, r.epoch)
	b = binary.LittleEndian.AppendUint16(b, r.batch)
	b = append(b, k, r.tag)
	b = binary.LittleEndian.AppendUint64(b, r.group)
	b = binary.LittleEndian.AppendUint64(b, r.term)
	b = binary.LittleEndian.AppendUint64(b, r.index)
	b = append(b, r.payload...)
	crc := crc32.Update(salt, castagnoli, b[at+4:])
	binary.LittleEndian.PutUint32(b[at:], crc)
	for len(b)%align != at%align {
		b = append(b, 0)
	}
	return b
}

// decodeFailure is the reason why bytes are not a valid record. It is empty for a valid record.
type decodeFailure string

const (
	decodeOK      decodeFailure = ""
	faultShort    decodeFailure = "record extends past the end of the segment"
	faultEpoch    decodeFailure = "record has the wrong segment epoch"
	faultKind     decodeFailure = "unknown record type"
	faultChecksum decodeFailure = "checksum does not match"
)

// decodeRecord decodes the record at the start of b, which must have the given epoch. n is the
// record's size including padding. The epoch is checked first, so that leftovers from an earlier
// use of the segment, which usually follow the last record, are rejected cheaply.
func decodeRecord(b []byte, salt, epoch uint32) (r record, n int, f decodeFailure) {
	if len(b) < recordHeader {
		return record{}, 0, faultShort
	}
	r.epoch = binary.LittleEndian.Uint32(b[8:])
	if r.epoch != epoch {
		return record{}, 0, faultEpoch
	}
	size := uint64(binary.LittleEndian.Uint32(b[4:]))
	if size > uint64(len(b)-recordHeader) {
		return record{}, 0, faultShort
	}
	k := b[14]
	r.first = k&firstOfBatch != 0
	r.kind = recordKind(k &^ firstOfBatch)
	if r.kind == 0 || r.kind > kindLast {
		return record{}, 0, faultKind
	}
	end := recordHeader + int(size)
	if crc32.Update(salt, castagnoli, b[4:end]) != binary.LittleEndian.Uint32(b) {
		return record{}, 0, faultChecksum
	}
	r.batch = binary.LittleEndian.Uint16(b[12:])
	r.tag = b[15]
	r.group = binary.LittleEndian.Uint64(b[16:])
	r.term = binary.LittleEndian.Uint64(b[24:])
	r.index = binary.LittleEndian.Uint64(b[32:])
	r.size, r.payload = int(size), b[recordHeader:end:end]
	return r, padded(int(size)), decodeOK
}

// segmentClass is the role of a segment. The values are part of the on-disk format.
type segmentClass uint32

const (
	classHot  segmentClass = 0 // part of the shared log
	classCold segmentClass = 1 // holds long-lived entries that were copied out of the log
	classFree segmentClass = 2 // unused
)

// segmentHeader describes the current use of a segment. A segment without a valid header is free.
// Each use of any segment is assigned the next epoch in sequence.
type segmentHeader struct {
	class  segmentClass
	epoch  uint64
	prev   uint64 // epoch of the previous hot segment; 0 in the first and in cold segments
	oldest uint64 // epoch of the oldest hot segment needed when this header was written
	salt   uint64
	size   int64 // file length in bytes
}

func (h *segmentHeader) append(b []byte) []byte {
	at := len(b)
	b = append(b, headerMagic...)
	b = binary.LittleEndian.AppendUint32(b, formatVersion)
	b = binary.LittleEndian.AppendUint32(b, uint32(h.class))
	b = binary.LittleEndian.AppendUint64(b, h.epoch)
	b = binary.LittleEndian.AppendUint64(b, h.prev)
	b = binary.LittleEndian.AppendUint64(b, h.oldest)
	b = binary.LittleEndian.AppendUint64(b, h.salt)
	b = binary.LittleEndian.AppendUint64(b, uint64(h.size))
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b[at:], castagnoli))
}

// decodeHeader decodes a segment header. ok is false if b holds no valid header. It returns
// ErrFormat for a valid header with an unsupported format version.
func decodeHeader(b []byte) (h segmentHeader, ok bool, err error) {
	if len(b) < headerLen || string(b[:8]) != headerMagic {
		return segmentHeader{}, false, nil
	}
	if crc32.Checksum(b[:headerLen-4], castagnoli) != binary.LittleEndian.Uint32(b[headerLen-4:]) {
		return segmentHeader{}, false, nil
	}
	if v := binary.LittleEndian.Uint32(b[8:]); v != formatVersion {
		return segmentHeader{}, false, fmt.Errorf("%w: found format %d, but this version supports format %d", ErrFormat, v, formatVersion)
	}
	h.class = segmentClass(binary.LittleEndian.Uint32(b[12:]))
	h.epoch = binary.LittleEndian.Uint64(b[16:])
	h.prev = binary.LittleEndian.Uint64(b[24:])
	h.oldest = binary.LittleEndian.Uint64(b[32:])
	h.salt = binary.LittleEndian.Uint64(b[40:])
	h.size = int64(binary.LittleEndian.Uint64(b[48:]))
	return h, true, nil
}

// appendStamp appends a stamp: the marker that converts the hot segment with this epoch to a cold
// segment in place. The stamp has its own sector, so a torn write cannot damage the header.
func appendStamp(b []byte, epoch uint64) []byte {
	at := len(b)
	b = append(b, stampMagic...)
	b = binary.LittleEndian.AppendUint64(b, epoch)
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b[at:], castagnoli))
}

func isStamped(b []byte, epoch uint64) bool {
	return len(b) >= stampLen && string(b[:8]) == stampMagic &&
		binary.LittleEndian.Uint64(b[8:]) == epoch &&
		crc32.Checksum(b[:16], castagnoli) == binary.LittleEndian.Uint32(b[16:])
}
