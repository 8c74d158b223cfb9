package catalog

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// A snapshot is the version byte and the table as one line of JSON. Long texts of documents are
// empty there, and follow as they are, each after a line break:
//
//	'\n' | index in the order of Table.mapTexts (uvarint) | length (uvarint) | text
//
// JSON takes seconds for a million users, during which the node's other Raft groups would stall.
const longText = 64 << 10

// mapTexts returns a copy of the table in which f has replaced the texts of documents and uploads.
// It calls f in an order that is the same on all nodes.
func (t *Table) mapTexts(f func(text string) string) *Table {
	next := t.Next()
	mapAll := func(texts []string) []string {
		texts = slices.Clone(texts)
		for i := range texts {
			texts[i] = f(texts[i])
		}
		return texts
	}
	for _, name := range slices.Sorted(maps.Keys(next.Documents)) {
		d := next.Documents[name]
		d.Text, d.Tail = f(d.Text), mapAll(d.Tail)
		next.Documents[name] = d
	}
	for _, name := range slices.Sorted(maps.Keys(next.Uploads)) {
		u := next.Uploads[name]
		u.Parts = mapAll(u.Parts)
		next.Uploads[name] = u
	}
	return next
}

// Snapshot appends the encoded table to dst.
func (t *Table) Snapshot(dst []byte) ([]byte, error) {
	long, index, size := map[uint64]string{}, uint64(0), 0
	head, err := json.Marshal(t.mapTexts(func(text string) string {
		index++
		if len(text) < longText {
			return text
		}
		long[index], size = text, size+1+2*binary.MaxVarintLen64+len(text)
		return ""
	}))
	dst = append(append(slices.Grow(dst, 1+len(head)+size), catalogVersion), head...)
	for _, i := range slices.Sorted(maps.Keys(long)) {
		dst = wire.AppendBytes(binary.AppendUvarint(append(dst, '\n'), i), long[i])
	}
	return dst, err
}

// Restore decodes a snapshot of the table. It returns an empty table if data is empty. If the
// snapshot cannot be decoded or is from a newer version, the error wraps feature.ErrUnsupported.
func Restore(data []byte) (*Table, error) {
	if len(data) == 0 {
		return Empty(), nil
	}
	// The first value is the head even if it is formatted on several lines.
	var head json.RawMessage
	decoder := json.NewDecoder(bytes.NewReader(data[1:]))
	end := len(data)
	if decoder.Decode(&head) == nil {
		end = 1 + int(decoder.InputOffset())
	}
	s := Empty()
	err := decodeStrictly(data[:end], s)
	if err == nil && end < len(data) {
		s, err = s.restoreLongTexts(wire.Decoder{Rest: data[end:]})
	}
	if err != nil {
		return nil, feature.Unsupported(snapshotLevel(data[:end]), fmt.Errorf("cannot decode the catalog snapshot: %w", err))
	}
	if s.Level > feature.Supported() {
		return nil, feature.Unsupported(s.Level, errors.New("the catalog snapshot is from a newer version"))
	}
	return s, nil
}

func (t *Table) restoreLongTexts(r wire.Decoder) (*Table, error) {
	long, index := map[uint64]string{}, uint64(0)
	for len(r.Rest) > 0 {
		r.Check(r.Byte() == '\n')
		i := r.Uvarint()
		long[i] = r.Text()
	}
	next := t.mapTexts(func(text string) string {
		index++
		if long[index] != "" {
			text = long[index]
			delete(long, index)
		}
		return text
	})
	if r.Bad || len(long) > 0 {
		return nil, errors.New("unexpected data after the JSON object")
	}
	return next, nil
}
